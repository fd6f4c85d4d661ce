//! The problems of applications, as `ottla health` reports them, and the rows of all problems.

use ottla_client_operations::health::{
    Problem, ProblemKind, Severity, group_problems, refusal_problems, unchecked_groups,
};
use serde::Serialize;

use super::clients::is_allowed_now;
use super::groups::Survey;
use crate::error::Error;
use crate::router::{Call, NoInput, Omission, Route};

/// Maximum number of topics that a problem names.
const TOPICS_MAX: usize = 5;
/// Maximum number of problems of groups, and of refused clients.
const PROBLEMS_MAX: usize = 20;

pub fn routes() -> Vec<Route> {
    let summary = "Find the groups that do not keep up, and the refused clients";
    vec![Route::get(
        "application-problems",
        summary,
        Survey::access(),
        list,
    )]
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ProblemRow {
    kind: ProblemKind,
    severity: Severity,
    title: Option<String>,
    message: String,
    /// The group, the client, or the partition of a hanging transaction.
    subject: Option<String>,
    nodes: Vec<i32>,
    partitions: usize,
    topics: Vec<String>,
    more_topics: usize,
    /// The problems that this one causes.
    effects: Vec<ProblemRow>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ApplicationProblems {
    /// Number of groups.
    total: usize,
    /// At most 20 of groups and 20 of clients. The errors come first.
    problems: Vec<ProblemRow>,
    unchecked: Vec<String>,
    omissions: Vec<Omission>,
}

async fn list(call: Call, _: NoInput) -> Result<ApplicationProblems, Error> {
    let client = call.client().await?;
    let survey = Survey::read(&call, &client, &|_| true, None).await?;
    call.blocking(move |call| problems_of(call, survey)).await
}

fn problems_of(call: &Call, survey: Survey) -> ApplicationProblems {
    let refusals = survey
        .observations
        .refusals
        .iter()
        .map(|merged| &merged.refusal);
    let still_refused = refusals.filter(|refusal| is_allowed_now(call, refusal) != Some(true));

    let of_groups = group_problems(&survey.groups);
    let of_clients = refusal_problems(still_refused, call.ctx.now_ms());
    let problems = [of_groups, of_clients]
        .into_iter()
        .flat_map(|problems| problems.into_iter().take(PROBLEMS_MAX));

    ApplicationProblems {
        total: survey.groups.len() + survey.failed.len(),
        problems: problems.map(ProblemRow::from).collect(),
        unchecked: Vec::from_iter(unchecked_groups(&survey.groups)),
        omissions: survey.omissions,
    }
}

impl From<Problem> for ProblemRow {
    fn from(problem: Problem) -> Self {
        let mut topics: Vec<&str> = problem.partitions.iter().map(|name| &*name.topic).collect();
        topics.dedup();

        Self {
            kind: problem.kind,
            severity: problem.severity,
            title: problem.title,
            message: problem.message,
            subject: problem.subject,
            nodes: problem.nodes,
            partitions: problem.partitions.len(),
            more_topics: topics.len().saturating_sub(TOPICS_MAX),
            topics: topics
                .into_iter()
                .take(TOPICS_MAX)
                .map(str::to_owned)
                .collect(),
            effects: problem.effects.into_iter().map(Self::from).collect(),
        }
    }
}
