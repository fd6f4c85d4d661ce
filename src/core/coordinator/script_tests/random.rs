//! Randomly generated scripts. For any sequence of member requests and failed appends, the group
//! invariants hold, each request is answered exactly once, and a restart restores the committed
//! state.

use std::collections::BTreeSet;

use campaign_size::campaign_size;
use proptest::prelude::*;

use super::Stage;
use super::print;
use super::scripted_coordinator::ScriptedCoordinator;
use crate::modern_group::GroupState;
use crate::streams::group::StreamsGroup;
use crate::streams::tasks::{TaskId, Tasks};

/// Longer than any session timeout, so inactive members have expired.
const FOR_EVER_MS: i64 = 2_000_000;

fn line() -> impl Strategy<Value = String> {
    let member = prop::sample::select(vec!["a", "b", "c", "d"]);
    let protocols = prop::sample::select(vec!["range", "range,sticky", "sticky,range"]);
    let versions = prop::sample::select(vec![3, 9]);
    let static_member =
        (prop::sample::select(vec!["i", "j"]), any::<bool>()).prop_map(|(instance, returns)| {
            let member = if returns { " member=-" } else { "" };
            format!("join {instance}{member} instance={instance}")
        });

    prop_oneof![
        6 => (member.clone(), protocols, versions).prop_map(|(member, protocols, v)| {
            format!("join {member} protocols={protocols} v={v}")
        }),
        3 => static_member,
        6 => member.clone()
            .prop_map(|member| format!("sync {member} assign=a:1,b:2,c:3,d:4,i:5,j:6")),
        2 => prop::sample::select(vec!["i", "j"]).prop_map(|member| {
            format!("sync {member} instance={member} assign=a:1,b:2,c:3,d:4,i:5,j:6")
        }),
        3 => member.clone().prop_map(|member| format!("heartbeat {member}")),
        2 => member.clone().prop_map(|member| format!("leave {member}")),
        2 => (member, 0..100)
            .prop_map(|(member, offset)| format!("commit {member} offset={offset}")),
        1 => (0..100).prop_map(|offset| format!("commit offset={offset}")),
        5 => prop::sample::select(vec![0, 100, 3_000, 9_999, 30_000])
            .prop_map(|ms| format!("wait {ms}")),
        1 => Just("append fails".to_owned()),
        1 => Just("append holds".to_owned()),
        3 => Just("release".to_owned()),
        1 => Just("restart".to_owned()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(64, 256)))]

    #[test]
    fn a_group_stays_sound(lines in prop::collection::vec(line(), 1..60)) {
        let mut world = ScriptedCoordinator::new();
        world.run("config delay=100 max_size=5");

        for line in &lines {
            world.run(line);
            for group in world.shard().groups.values() {
                group.check();
            }
        }

        world.run("release");
        world.run(&format!("wait {FOR_EVER_MS}"));
        prop_assert_eq!(world.waiting(), Vec::<&str>::new());

        let fetched = world.run("fetch");
        let state = print::state(world.shard(), "g");
        world.run("restart");
        prop_assert_eq!(world.run("fetch"), fetched);

        // After a restart, members from the log have a new session. When it has expired, the state
        // must be the same as before.
        world.run(&format!("wait {FOR_EVER_MS}"));
        let restarted = print::state(world.shard(), "g");
        prop_assert_eq!(
            restarted.contains("[]"),
            state.contains("[]"),
            "{} and {}",
            restarted,
            state
        );
    }
}

/// Commands for members of streams groups. `honest` members report exactly the tasks that were
/// assigned to them.
fn streams_line() -> impl Strategy<Value = String> {
    let member = prop::sample::select(vec!["a p", "b p", "c q", "d r"]);
    let joins = member.clone().prop_map(|member| {
        let (id, process) = member.split_once(' ').unwrap();
        format!("stream {id} process={process}")
    });
    let id = member.prop_map(|member| member[..1].to_owned());
    // The static members s and t are two runs of one instance, in the process of a and b.
    let static_id = prop::sample::select(vec!["s", "t"]);

    prop_oneof![
        4 => joins,
        3 => static_id.clone().prop_map(|id| format!("stream {id} process=p instance=i")),
        4 => static_id.clone().prop_map(|id| format!("honest {id}")),
        3 => (static_id, prop::sample::select(vec![-1, -2, -2]))
            .prop_map(|(id, epoch)| format!("stream-beat {id} epoch={epoch} instance=i")),
        1 => (id.clone(), 0..5, 0..9)
            .prop_map(|(id, task, offset)| format!("stream-beat {id} offsets=0:{task}@{offset}")),
        9 => id.clone().prop_map(|id| format!("honest {id}")),
        2 => id.clone().prop_map(|id| format!("stream-beat {id}")),
        2 => id.prop_map(|id| format!("stream-beat {id} epoch=-1")),
        1 => prop::sample::select(vec![0, 1])
            .prop_map(|standbys| format!("config standbys={standbys}")),
        2 => prop::sample::select(vec!["topics t:3 c:3", "topics t:3", "topics t:5 c:5"])
            .prop_map(str::to_owned),
        2 => prop::sample::select(vec![100, 3_000, 30_000]).prop_map(|ms| format!("wait {ms}")),
        1 => Just("append fails".to_owned()),
        1 => Just("append holds".to_owned()),
        3 => Just("release".to_owned()),
        1 => Just("restart".to_owned()),
    ]
}

/// Executes a line. `honest a` becomes a heartbeat that reports the current assignment of `a`.
fn run_streams_line(world: &mut ScriptedCoordinator, line: &str) {
    let Some(id) = line.strip_prefix("honest ") else {
        world.run(line);
        return;
    };

    let group = world.shard().streams.groups.get("g");
    let Some(member) = group.and_then(|group| group.member(id)) else {
        return;
    };

    let tasks = |tasks: &Tasks| {
        let tasks: Vec<String> = tasks
            .iter()
            .map(|t| format!("{}:{}", t.subtopology, t.partition))
            .collect();
        if tasks.is_empty() {
            "-".to_owned()
        } else {
            tasks.join("/")
        }
    };
    let assigned = member.assigned.sets();
    let instance = match &member.instance_id {
        Some(id) => format!(" instance={id}"),
        None => String::new(),
    };
    let line = format!(
        "stream-beat {id} owns={} copies={}{instance}",
        tasks(&assigned.active),
        tasks(&assigned.standby)
    );

    world.run(&line);
}

/// Checks that no task is active on two members or assigned twice within a process, and that no two
/// members have the same instance id.
fn check_tasks(group: &StreamsGroup) {
    let mut active = BTreeSet::new();
    let mut in_process = BTreeSet::new();
    let mut instances = BTreeSet::new();

    for member in group.members() {
        assert!(
            member.instance_id.iter().all(|id| instances.insert(id)),
            "two members of one instance"
        );

        let assigned = member.assigned.sets();
        let revoked = member.pending_revocation.sets();
        for task in assigned.active.iter().chain(&revoked.active) {
            assert!(active.insert(task.clone()), "{task:?} is active twice");
        }

        // An active task that becomes a standby of the same member is both revoked and assigned.
        let is_demoted =
            |task: &&TaskId| revoked.active.contains(*task) && assigned.standby.contains(*task);
        let only_revoked = revoked.all().filter(|task| !is_demoted(task));
        for task in assigned.all().chain(only_revoked) {
            let process = &member.details.process_id;
            assert!(
                in_process.insert((process, task.clone())),
                "{task:?} is twice at {process}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(64, 256)))]

    #[test]
    fn streams_tasks_are_assigned_once_and_the_group_becomes_stable(
        lines in prop::collection::vec(streams_line(), 1..60),
    ) {
        let mut world = ScriptedCoordinator::new();
        world.run("config streams_delay=0 streams_interval=0");
        world.run("topics t:3 c:3");

        for line in &lines {
            run_streams_line(&mut world, line);
            world.shard().streams.groups.values().for_each(check_tasks);
        }

        world.run("release");
        world.run("topics t:5 c:5");
        world.run("stream a process=p");
        // A static member that is away returns. If it is present, the join fails.
        world.run("stream s process=p instance=i");
        for _ in 0..12 {
            for id in ["a", "b", "c", "d", "s", "t"] {
                run_streams_line(&mut world, &format!("honest {id}"));
            }
        }

        let group = &world.shard().streams.groups["g"];
        check_tasks(group);
        let active: usize = group.members().map(|member| member.assigned.active.len()).sum();
        prop_assert_eq!((group.state(), active), (GroupState::Stable, 5));
        prop_assert_eq!(world.waiting(), Vec::<&str>::new());
    }
}
