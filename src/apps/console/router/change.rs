//! Changes to the cluster. Each has a preview, a confirmation if it is destructive, and a line in
//! the audit log.
//!
//! A [`Change`] has two routes. `preview` validates the input and describes the effect. `apply`
//! computes the preview again, compares it with the one that the user has seen, and then makes the
//! change.
//!
//! The comparison uses a *fingerprint*, a hash of the preview. A `Call` is a request that has
//! passed the permission checks of its route. The *budget* is the console's memory limit. A request
//! reserves its buffers from it through its `Account`.

use std::any::Any;
use std::hash::{DefaultHasher, Hash, Hasher};

use axum::http::Method;
use axum::response::Response;
use futures::future::BoxFuture;
use ottla_config::WebService;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::access::Checks;
use super::call::WaitPolicy;
use super::route::Handler;
use super::schema::{JsonSchema, Schemas};
use super::{Access, Call, Request, Route};
use crate::audit::{Difference, Outcome};
use crate::budget::Account;
use crate::error::{Code, Error};
use crate::json;
use crate::login::read_only_reason;

/// A change as the page submits it. [`Route::change`] turns it into two routes.
pub trait Change: DeserializeOwned + Send + Sync + 'static {
    /// Name in the path and in the audit log.
    const NAME: &'static str;
    /// Description in the imperative, for the OpenAPI file.
    const SUMMARY: &'static str;
    /// Whether the differences depend on offsets or sizes, which producers and retention change all
    /// the time. On a busy cluster, two previews of such a change are never equal, so the router
    /// does not compare their fingerprints.
    const FOLLOWS_TRAFFIC: bool = false;

    /// Values that the preview has looked up and that [`Self::apply`] uses, such as offsets.
    type Plan: Send;

    /// The checks that precede both the preview and the change.
    fn access() -> Access<Self>;

    /// Names the changed resource in the audit log, as in `topic/orders`.
    fn resource(&self) -> String;

    /// Validates the change without making it. It runs again directly before [`Self::apply`].
    fn preview(
        &self,
        call: &Call,
    ) -> impl Future<Output = Result<(Preview, Self::Plan), Error>> + Send;

    /// Makes the change that [`Self::preview`] has planned.
    fn apply(
        &self,
        call: &Call,
        plan: Self::Plan,
    ) -> impl Future<Output = Result<(), Error>> + Send;
}

/// The effect of a change. It goes to the browser and into the audit log, so it must not contain
/// secrets.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Preview {
    pub summary: String,
    pub differences: Vec<Difference>,
    /// One sentence each.
    pub consequences: Vec<String>,
    /// The equivalent command line: see [`command`]. Empty if there is none.
    pub command: String,
    /// The name that the user must type, if the change is destructive.
    pub confirm: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct PreviewBody<'a> {
    #[serde(flatten)]
    preview: &'a Preview,
    fingerprint: String,
}

impl Preview {
    /// Identifies the effect. Ignores the consequences, which contain estimates.
    fn fingerprint(&self) -> String {
        let mut hasher = DefaultHasher::new();
        (&self.summary, &self.differences).hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    }

    fn respond(&self, account: &Account) -> Result<Response, Error> {
        let body = PreviewBody {
            preview: self,
            fingerprint: self.fingerprint(),
        };
        json::reserved_response(account, &body)
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Submitted<C> {
    change: C,
    confirm: Option<String>,
    /// Fingerprint of the preview that the user has seen.
    fingerprint: Option<String>,
}

/// Applies the plan of a preview. The closure holds the plan, and so hides its type, which differs
/// for each change.
type ApplyPlan<'a> = Box<dyn FnOnce(Call) -> BoxFuture<'a, Result<(), Error>> + Send + 'a>;

/// Parses the body of a request.
type Parse = fn(&Request) -> Result<Submitted<Box<dyn AnyChange>>, Error>;

/// A [`Change`] as a trait object, so that the steps below are compiled once for all changes.
trait AnyChange: Any + Send + Sync {
    fn checks(&self) -> Checks;

    fn audited_resource(&self) -> String;

    fn follows_traffic(&self) -> bool;

    /// Returns the preview, and a function that applies its plan.
    fn plan(&self, call: Call) -> BoxFuture<'_, Result<(Preview, ApplyPlan<'_>), Error>>;
}

impl<C: Change> AnyChange for C {
    fn checks(&self) -> Checks {
        C::access().checks
    }

    fn audited_resource(&self) -> String {
        self.resource()
    }

    fn follows_traffic(&self) -> bool {
        C::FOLLOWS_TRAFFIC
    }

    fn plan(&self, call: Call) -> BoxFuture<'_, Result<(Preview, ApplyPlan<'_>), Error>> {
        Box::pin(async move {
            let (preview, plan) = self.preview(&call).await?;
            Ok((preview, bind_plan(self, plan)))
        })
    }
}

fn bind_plan<C: Change>(change: &C, plan: C::Plan) -> ApplyPlan<'_> {
    Box::new(move |call| Box::pin(async move { change.apply(&call, plan).await }))
}

fn parse<C: Change>(request: &Request) -> Result<Submitted<Box<dyn AnyChange>>, Error> {
    let submitted: Submitted<C> = request.json()?;
    Ok(Submitted {
        change: Box::new(submitted.change),
        confirm: submitted.confirm,
        fingerprint: submitted.fingerprint,
    })
}

/// The details of the audit line. The steps of a change fill them in as they proceed, so that they
/// are also available if a step fails.
#[derive(Default)]
struct AuditDetails {
    /// Whether an error counts as a failure of the change instead of a refusal.
    is_authorized: bool,
    /// Set before the change starts, because a failed change may have taken effect in part.
    differences: Vec<Difference>,
}

impl Route {
    /// Returns the routes `changes/NAME/preview` and `changes/NAME/apply`.
    pub fn change<C: Change + JsonSchema>() -> [Self; 2] {
        let schemas = Schemas::of::<Submitted<C>, PreviewBody<'_>>();
        routes(
            C::NAME,
            C::SUMMARY,
            &C::access().checks,
            schemas,
            parse::<C>,
        )
    }
}

/// The part of [`Route::change`] that is not generic, and so is compiled once.
fn routes(
    name: &'static str,
    summary: &str,
    checks: &Checks,
    schemas: Schemas,
    parse: Parse,
) -> [Route; 2] {
    let route = |step: &str, summary: &str, handler: Handler| {
        let path = format!("changes/{name}/{step}");
        Route::new(
            Method::POST,
            &path,
            summary,
            checks.describe(),
            schemas,
            handler,
        )
    };

    let preview_handler = Handler::Admitted(Box::new(move |request, account| {
        Box::pin(handle_preview(parse, request, account))
    }));
    let apply_handler = Handler::Admitted(Box::new(move |request, account| {
        Box::pin(handle_apply(name, parse, request, account))
    }));

    [
        route("preview", &format!("{summary} (preview)"), preview_handler),
        route("apply", summary, apply_handler),
    ]
}

/// Responds with the preview of a change. Previews are not written to the audit log.
async fn handle_preview(
    parse: Parse,
    request: Request,
    account: Account,
) -> Result<Response, Error> {
    let submitted = parse(&request)?;
    let mut unused_audit = AuditDetails::default();
    let (preview, _) = prepare(&request, &account, &*submitted.change, &mut unused_audit).await?;
    preview.respond(&account)
}

/// Makes a change, and writes its line in the audit log whatever the outcome is.
async fn handle_apply(
    name: &'static str,
    parse: Parse,
    request: Request,
    account: Account,
) -> Result<Response, Error> {
    let submitted = parse(&request)?;
    let threads = request.guarded.handlers.clone();
    let owner = account.owner().clone();

    let apply_and_log = async move {
        let mut audit = AuditDetails::default();
        let result = confirm_and_apply(&request, &account, &submitted, &mut audit).await;

        let outcome = match &result {
            Ok(_) => Outcome::Succeeded,
            Err(error) if audit.is_authorized => Outcome::Failed(error),
            Err(error) => Outcome::Refused(error),
        };
        let attempt = request.attempt(&account, outcome);
        let resource = submitted.change.audited_resource();
        attempt.log_change(name, &resource, &audit.differences);

        result
    };

    // A separate task finishes the change and writes the audit line even if the browser
    // disconnects. It keeps the account.
    let task = tokio::spawn(async move { threads.run(&owner, apply_and_log).await });
    task.await.map_err(|_| Error::internal())?
}

/// Authorizes a change and computes its preview.
async fn prepare<'a>(
    request: &Request,
    account: &Account,
    change: &'a dyn AnyChange,
    audit: &mut AuditDetails,
) -> Result<(Preview, ApplyPlan<'a>), Error> {
    if let Some(reason) = read_only_reason(&request.state, &request.caller, request.user.as_ref()) {
        return Err(Error::new(Code::ReadOnly, reason));
    }

    let call = Call::authorize(
        request,
        account.clone(),
        &change.checks(),
        change,
        WaitPolicy::PAGE,
    )?;

    let prepared = change.plan(call.clone()).await;
    // A failed preview counts as authorized only if the user has passed a check and failed none.
    audit.is_authorized = match &prepared {
        Ok(_) => true,
        Err(error) => call.has_grant() && !error.is_denial(),
    };
    prepared.map_err(|error| call.explain(error))
}

/// Applies a change if its preview is still the same and the user has confirmed it.
async fn confirm_and_apply(
    request: &Request,
    account: &Account,
    submitted: &Submitted<Box<dyn AnyChange>>,
    audit: &mut AuditDetails,
) -> Result<Response, Error> {
    let change = &*submitted.change;
    let (preview, apply) = prepare(request, account, change, audit).await?;

    // The fingerprint is optional, so a script can apply a change without requesting a preview.
    if let Some(seen) = &submitted.fingerprint
        && !change.follows_traffic()
        && *seen != preview.fingerprint()
    {
        let why = "The cluster has changed since the preview, so nothing was applied. Check the \
                   new preview.";
        return Err(Error::new(Code::Conflict, why));
    }
    if let Some(name) = &preview.confirm
        && submitted.confirm.as_ref() != Some(name)
    {
        return Err(Error::new(
            Code::ConfirmationRequired,
            format!("Type {name} to confirm."),
        ));
    }

    // The response is reserved first, so that an applied change cannot fail for lack of memory.
    let response = preview.respond(account)?;
    audit.differences.clone_from(&preview.differences);

    // The preview has used the short timeouts of a page. The change gets a new call, whose timeouts
    // outlast a leader election.
    let call = Call::authorize(
        request,
        account.clone(),
        &change.checks(),
        change,
        WaitPolicy::LONG,
    )?;
    let applied = apply(call.clone()).await;
    applied.map_err(|error| call.explain(error))?;

    Ok(response)
}

/// Returns the command line `ottla VERB NAME OPTIONS`, quoted for a POSIX shell.
pub fn command(verb: &str, name: &str, options: &[String]) -> String {
    let mut words: Vec<&str> = options.iter().map(String::as_str).collect();
    if name.starts_with('-') {
        // Without `--`, the name would be parsed as an option.
        words.extend(["--", name]);
    } else {
        words.insert(0, name);
    }

    let quoted: Vec<String> = words.into_iter().map(quote).collect();
    format!("ottla {verb} {}", quoted.join(" "))
}

/// Returns the command line of a request to a service for which `ottla` has no command. curl
/// prompts for the password.
pub fn curl(service: &WebService, method: &Method, path: &str, json: Option<&str>) -> String {
    let url = format!("{}/{path}", service.location.url.trim_end_matches('/'));
    let mut words = vec!["curl", "-X", method.as_str(), &url];
    if let Some(user) = &service.username {
        words.extend(["--user", user]);
    }
    if let Some(json) = json {
        words.extend(["-H", "Content-Type: application/json", "--data", json]);
    }

    let quoted: Vec<String> = words.into_iter().map(quote).collect();
    quoted.join(" ")
}

/// Quotes a word for a POSIX shell.
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:=@/".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_safe_to_paste() {
        let options = ["-c".to_owned(), "a=$(b) 'c'".to_owned()];
        let expected = r"ottla topic alter t -c 'a=$(b) '\''c'\'''";
        assert_eq!(command("topic alter", "t", &options), expected);
        assert_eq!(
            command("topic delete", "-r", &[]),
            "ottla topic delete -- -r"
        );
    }
}
