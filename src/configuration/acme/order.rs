//! Runs one order, from the scheduler's decision to the stored certificate (RFC 8555 §7.4).
//!
//! The steps are: open a session with the account, place or resume the order, solve the challenges, finalize the order,
//! and store the certificate. Each significant step is stored before the next begins, so that a new leader resumes the
//! order instead of placing another.
//!
//! A [`Job`] is one attempt at one CA of a *resolver* (an entry of `certificatesResolvers`, whose further CAs are
//! fallbacks). Its replicated [`OrderRecord`] holds the [`OrderInProgress`], whereas [`CaOrder`] is the client's handle
//! for that order at the CA. An order is *placed* once the CA has returned its URL.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use instant_acme::{
    AuthorizationStatus, ChallengeStatus, ChallengeType, Order as CaOrder, OrderStatus,
};
use pontoon_base::clock;
use pontoon_base::waits::capped;
use pontoon_http::url::without_secrets;
use pontoon_tls::Pair;
use pontoon_upstream::FetchError;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, warn};

use super::accounts::Accounts;
use super::acme_store::{AcmeStore, AcmeStoreError, Batch};
use super::challenge::{Challenge, SolveError};
use super::circuit::CaKey;
use super::error::{Error, ProblemDetails};
use super::keys::{KeyError, certificate_key, signing_request};
use super::lanes::OrderCause;
use super::leaf::{Leaf, root_common_name};
use super::options::Acme;
use super::packed::Packed;
use super::permission::AskError;
use super::resolver::{self, ChallengeMethod, Resolver};
use super::session::{Session, poll_policy, retry_bad_nonce};
use super::state::{Issued, OrderInProgress, OrderRecord, TLS_CHALLENGE_NOTE};
use super::wanted::is_wildcard;

/// The timeout for the CA's validation of the challenges.
const VALIDATION_MAX: Duration = Duration::from_mins(5);
/// The interval at which a challenge's status is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for removing challenge responses.
const CLEAN_UP_MAX: Duration = Duration::from_secs(30);
/// The timeout for a CA's responses before the order exists, if a fallback is available. It is short, because a
/// handshake may be waiting.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Names the validation step in the message of [`Failure::Timeout`].
const VALIDATION: &str = "validated the challenges";
/// Names the issuance step in the message of [`Failure::Timeout`].
const ISSUANCE: &str = "issued the certificate";

/// Why an order has produced no certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A request to the CA failed.
    #[error(transparent)]
    CaRequest(#[from] Error),
    #[error(
        "ACME challenge failed for `{name}`: {problem}{}",
        if *is_tls_challenge { TLS_CHALLENGE_NOTE } else { "" }
    )]
    ValidationFailed { name: String, problem: ProblemDetails, is_tls_challenge: bool },
    #[error(
        "`{name}` cannot be validated: the CA offers {offered}, and the resolver is configured for none of them"
    )]
    NoChallengeMethod { name: String, offered: String },
    #[error("`{0}` is a wildcard: only `dnsChallenge` can validate it")]
    Wildcard(String),
    #[error("setting up the challenge for `{name}`: {source}")]
    Solve { name: String, source: SolveError },
    /// The CA did not finish a step in time. `retry_after` is the delay that it has requested for the next poll.
    #[error("timed out: the CA has not {what}")]
    Timeout { what: &'static str, retry_after: Option<Duration> },
    #[error("the certificate that was issued cannot be used: {0}")]
    Unusable(String),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Local(#[from] crate::local::Error),
    #[error("`onDemand` no longer allows the name")]
    NotAllowed,
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error("the resolver has no account yet")]
    NoAccount,
    /// A write to the replicated state failed. Nothing is wrong with the order itself.
    #[error("not stored: {0}")]
    AcmeStore(#[from] AcmeStoreError),
}

impl Failure {
    /// The delay that the CA demands before a retry.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::CaRequest(error) => error.retry_after(),
            Self::Timeout { retry_after, .. } => *retry_after,
            Self::ValidationFailed { .. }
            | Self::NoChallengeMethod { .. }
            | Self::Wildcard(_)
            | Self::Solve { .. }
            | Self::Unusable(_)
            | Self::NotAllowed
            | Self::Ask(_)
            | Self::NoAccount
            | Self::Key(_)
            | Self::Local(_)
            | Self::AcmeStore(_) => None,
        }
    }

    /// Whether the failure is a rate limit on the whole account. The message of a limit on names, in contrast, mentions
    /// one of `names`, a parent domain, or a duplicate ("exact") set of names.
    pub(crate) fn is_account_rate_limit(&self, names: &[String]) -> bool {
        // A failed challenge is always about its name.
        let Self::CaRequest(error) = self else { return false };
        if !error.is_rate_limit() {
            return false;
        }

        let text = error.problem().map_or_default(|problem| problem.text.to_ascii_lowercase());

        // Each name, and its parent domains except for the top-level domain.
        let mut domains = names.iter().flat_map(|name| {
            let name = name.trim_start_matches("*.");
            let suffixes = name.match_indices('.').filter_map(|(dot, _)| name.get(dot + 1..));
            std::iter::once(name).chain(suffixes.filter(|parent| parent.contains('.')))
        });
        !text.contains("exact set") && !domains.any(|domain| text.contains(domain))
    }

    /// Whether the failure shows that the CA itself does not work.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, Self::CaRequest(error) if error.is_outage())
            || matches!(self, Self::ValidationFailed { problem, .. } if problem.is_internal())
    }

    /// Whether the CA validated the names, but did not issue the certificate in time.
    pub(crate) fn is_issuance_late(&self) -> bool {
        matches!(self, Self::Timeout { what: ISSUANCE, .. })
    }

    /// Whether no ACME server has responded.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, Self::CaRequest(error) if error.is_unreachable())
    }

    /// Whether the order at the CA can still succeed, so that the next attempt should resume it.
    pub(crate) fn is_resumable(&self) -> bool {
        match self {
            Self::CaRequest(error) => error.is_resumable(),
            Self::Solve { .. } | Self::Timeout { .. } | Self::AcmeStore(_) => true,
            Self::ValidationFailed { .. }
            | Self::NoChallengeMethod { .. }
            | Self::Wildcard(_)
            | Self::Unusable(_)
            | Self::NotAllowed
            | Self::Ask(_)
            | Self::NoAccount
            | Self::Local(_)
            | Self::Key(_) => false,
        }
    }
}

/// Returns a converter from a request's error to a failure, which adds the name of the step to a timeout.
fn failure_in_step(what: &'static str) -> impl FnOnce(Error) -> Failure {
    move |error| match error {
        Error::Timeout(retry_after) => Failure::Timeout { what, retry_after },
        error => error.into(),
    }
}

/// The result of a successful order.
pub(crate) enum Outcome {
    /// The certificate is stored, and served from now on.
    Issued,
    /// A staging CA has validated the names. The real order is still to come.
    PassedStagingTest,
}

/// One attempt at one CA to obtain a certificate.
pub(crate) struct Job {
    pub resolver: Arc<Resolver>,
    /// The certificate's id within its resolver.
    pub id: String,
    /// Holds the names and any pending order.
    pub record: OrderRecord,
    /// The certificate that the job renews.
    pub replaces: Option<Leaf>,
    pub cause: OrderCause,
    /// An operator has requested the renewal. Unlike `is_forced_by_operator`, this stays true for retries.
    pub is_requested: bool,
    /// No router wants the certificate, so the job must first check that `onDemand` (an allow list or the operator's
    /// `ask` endpoint) still allows its names.
    pub needs_on_demand_check: bool,
    /// The URL of the account that the job has used last; empty until it has a session.
    pub account_url: String,
    /// The job is the first attempt after an operator's request. It is tried even during an outage.
    pub is_forced_by_operator: bool,
    /// The directory URL of the CA, which is chosen when the job starts.
    pub directory: String,
    /// The job only tests whether its names pass validation at a staging CA, and obtains no certificate. This is done
    /// after repeated failures, to spare the production CA's rate limits.
    pub is_staging_test: bool,
    /// Another CA was available when the job started.
    pub has_fallback: bool,
}

impl Job {
    pub(crate) fn new(
        resolver: Arc<Resolver>,
        id: String,
        record: OrderRecord,
        cause: OrderCause,
    ) -> Self {
        Self {
            resolver,
            id,
            record,
            replaces: None,
            cause,
            is_requested: false,
            needs_on_demand_check: false,
            account_url: String::new(),
            is_forced_by_operator: false,
            directory: String::new(),
            is_staging_test: false,
            has_fallback: false,
        }
    }

    pub(crate) fn ca_key(&self) -> CaKey {
        self.resolver.ca_key(&self.directory)
    }

    /// Returns the batch that stores the issued certificate and its record in one write. `packed` is `issued` in its
    /// stored encoding.
    ///
    /// With two writes, a leader that takes over in between would see the new certificate with the old record. It would
    /// ask the previous CA for renewal information, or renew the certificate again because the record still has
    /// `requested`.
    pub(crate) fn issued_batch(&mut self, issued: Issued, packed: Packed) -> Batch {
        let mut batch = Batch::default();
        batch.put_certificate((self.resolver.name.clone(), self.id.clone()), issued, packed);
        self.record.directory.clone_from(&self.directory);
        // The order is over, so neither an operator's request nor a rejection by `onDemand` (`departed`) applies.
        let record =
            OrderRecord { requested: false, departed: false, order: None, ..self.record.clone() };
        batch.put_order_record(&self.resolver.name, &self.id, Some(record));
        batch
    }

    /// Runs a step with the short [`FAILOVER_TIMEOUT`], so that a fallback takes over soon from a CA that hangs.
    ///
    /// The step runs without that timeout if there is no fallback, if an earlier attempt has already run into an outage
    /// (all CAs may be slow), or if the order is already placed at this CA.
    async fn with_failover_timeout<T, E: From<Error>>(
        &self,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        if !self.has_fallback
            || self.record.ca_failures > 0
            || self.record.is_placed_at(&self.directory)
        {
            return step.await;
        }

        let limit = capped(FAILOVER_TIMEOUT);
        timeout(limit, step).await.unwrap_or_else(|_| {
            let url = without_secrets(&self.directory);
            Err(Error::Fetch { url, source: FetchError::Timeout(limit) }.into())
        })
    }
}

/// The resources that all jobs share.
pub(crate) struct JobContext {
    pub acme_store: Arc<dyn AcmeStore>,
    pub accounts: Accounts,
    /// Held for reading while account keys are in use, and for writing while they are replaced.
    pub rollover_lock: RwLock<()>,
}

/// One challenge of an order, whose response this or an earlier leader publishes.
struct ChallengeTask {
    method: ChallengeMethod,
    challenge: Challenge,
    /// Whether the CA has yet to decide on this challenge. If it has decided, only the response remains to be removed.
    is_pending: bool,
}

impl JobContext {
    pub(crate) fn new(acme_store: Arc<dyn AcmeStore>) -> Self {
        Self { acme_store, accounts: Accounts::default(), rollover_lock: RwLock::default() }
    }

    /// Returns those of `names` that the resolver's `onDemand` allows, or all of them if it has none. No handshake
    /// requests a wildcard, so a wildcard is kept as long as any other name is allowed.
    pub(crate) async fn allowed_names(
        &self,
        resolver: &Resolver,
        names: &[String],
    ) -> Result<Vec<String>, AskError> {
        let Some(permission) = &resolver.permission else { return Ok(names.to_vec()) };
        let mut kept = Vec::new();
        let mut is_any_allowed = false;
        for name in names {
            let is_allowed = permission.allows(&self.acme_store.inventory(), name).await?;
            is_any_allowed |= is_allowed;
            if is_allowed || (is_wildcard(name) && resolver.can_issue_wildcards()) {
                kept.push(name.clone());
            }
        }
        Ok(if is_any_allowed { kept } else { Vec::new() })
    }

    /// Obtains the job's certificate and stores it, which makes all peers serve it.
    pub(crate) async fn obtain_certificate(&self, job: &mut Job) -> Result<Outcome, Failure> {
        if job.needs_on_demand_check {
            let names = self.allowed_names(&job.resolver, &job.record.names).await?;
            if names.is_empty() {
                return Err(Failure::NotAllowed);
            }
            job.record = std::mem::take(&mut job.record).with_names(names);
        }

        // A local CA signs the certificate at once.
        let resolver = job.resolver.clone();
        if let Some((signer, options)) = &resolver.local {
            let issued = signer.issue(&job.record.names, options, clock::now().as_secs())?;
            return self.store_certificate(job, issued).await;
        }

        let _no_rollover = self.rollover_lock.read().await;
        let wildcard = job.record.names.iter().find(|name| is_wildcard(name));
        if !resolver.can_issue_wildcards()
            && let Some(name) = wildcard
        {
            return Err(Failure::Wildcard(name.clone()));
        }

        // If the CA no longer knows the account, start again once with a new account and a new order.
        let result = self.run_order(job).await;
        if let Err(Failure::CaRequest(error)) = &result
            && error.is_account_gone()
        {
            self.accounts
                .delete_account(&self.acme_store, &resolver, &job.directory, &job.account_url)
                .await?;
            job.record.order = None;
            return self.run_order(job).await;
        }
        result
    }

    /// Takes the order through all of its steps at the job's CA.
    async fn run_order(&self, job: &mut Job) -> Result<Outcome, Failure> {
        let resolver = job.resolver.clone();
        let directory = job.directory.clone();
        // Only the fetch of the directory has the failover timeout. `open_session` may register an account, which must
        // not be cut short: the key for external account binding may work only once.
        job.with_failover_timeout(Box::pin(self.accounts.fetch_directory(&resolver, &directory)))
            .await?;
        let session = self.accounts.open_session(&self.acme_store, &resolver, &directory).await?;
        session.account_url().clone_into(&mut job.account_url);

        // A resumed order may need no validation any more, but an earlier leader's challenge responses must be removed.
        let is_resumed = job.record.order.is_some();
        let mut order = self.place_or_resume(&session, job, &directory).await?;
        if order.state().status == OrderStatus::Pending || is_resumed {
            solve_challenges(&session, job, is_resumed, &mut order).await?;
        }
        if job.is_staging_test {
            return Ok(Outcome::PassedStagingTest);
        }

        let issued = finalize(&session, job, &mut order).await?;
        self.store_certificate(job, issued).await
    }

    /// Validates the certificate against its key, and stores it.
    async fn store_certificate(&self, job: &mut Job, issued: Issued) -> Result<Outcome, Failure> {
        let packed = Packed::new(&issued).map_err(|error| Failure::Unusable(error.to_string()))?;
        self.acme_store.commit(job.issued_batch(issued, packed)).await?;
        Ok(Outcome::Issued)
    }

    /// Resumes the pending order at the CA, or places a new one.
    async fn place_or_resume(
        &self,
        session: &Session,
        job: &mut Job,
        directory: &str,
    ) -> Result<CaOrder, Failure> {
        let names = job.record.names.clone();
        if let Some(url) = job.record.order.as_ref().map(|order| order.url.clone()) {
            if let Some(placed) = find_resumable(session, &names, &url).await? {
                debug!(order = placed.url(), "resuming order");
                // The stored URL is empty if the order was found in the account's list of orders. Store the URL now.
                if url != placed.url() {
                    self.update_stored_order(job, |order| placed.url().clone_into(&mut order.url))
                        .await?;
                }
                return Ok(placed);
            }
        } else {
            // Generate the certificate's key first, so that it is stored with the order.
            let key_type = job.resolver.options.key_type.clone();
            let key = tokio::task::spawn_blocking(move || certificate_key(&key_type)).await;
            let key = key.map_err(|_panicked| KeyError::Make)??;
            let directory = directory.to_owned();
            let since = clock::now().as_secs();
            job.record.order = Some(OrderInProgress { directory, url: String::new(), key, since });
        }

        // Store the intent to order (an order with an empty URL), place the order, and then store its URL. If this
        // leader stops in between, the empty URL makes the next leader search the account's orders first.
        self.update_stored_order(job, |order| order.url.clear()).await?;
        let profile = job.resolver.options.profile_of(directory);
        let replaces = job.replaces.as_ref().map(|leaf| leaf.identifier.as_str());
        let placed = job
            .with_failover_timeout(Box::pin(session.place_order(&names, profile, replaces)))
            .await?;
        self.update_stored_order(job, |order| placed.url().clone_into(&mut order.url)).await?;
        Ok(placed)
    }

    /// Applies `change` to the job's order, and stores the record.
    async fn update_stored_order(
        &self,
        job: &mut Job,
        change: impl FnOnce(&mut OrderInProgress),
    ) -> Result<(), Failure> {
        if let Some(order) = &mut job.record.order {
            change(order);
        }
        let mut batch = Batch::default();
        batch.put_order_record(&job.resolver.name, &job.id, Some(job.record.clone()));
        self.acme_store.commit(batch).await?;
        Ok(())
    }
}

/// Fetches the order that an earlier attempt has begun. Returns `None` if it is gone or invalid, so that a new one is
/// needed.
async fn find_resumable(
    session: &Session,
    names: &[String],
    url: &str,
) -> Result<Option<CaOrder>, Error> {
    let found = match url {
        // The URL is empty if the previous leader stopped before it stored the CA's response. The order may exist
        // anyway, so search the account's orders for these names.
        "" => session.find_open_order(names).await,
        url => session.fetch_order(url).await.map(Some),
    };
    match found {
        Ok(Some(mut order)) => {
            let is_invalid = order.state().status == OrderStatus::Invalid;
            Ok(if is_invalid { None } else { Some(order) })
        }
        Ok(None) => Ok(None),
        Err(error) if error.is_order_gone() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Publishes the challenge responses for all names, waits for their validation, and removes them. With `is_resumed`, it
/// also removes those of an earlier leader. If only one response can exist at a time, the names are validated in
/// sequence.
async fn solve_challenges(
    session: &Session,
    job: &Job,
    is_resumed: bool,
    order: &mut CaOrder,
) -> Result<(), Failure> {
    fetch_authorizations(order).await?;
    let rounds = group_into_rounds(choose_challenges(session, job, is_resumed, order).await?);
    let last = rounds.len().saturating_sub(1);
    for (number, round) in rounds.into_iter().enumerate() {
        let result = solve_round(job, order, &round, number == last).await;
        clean_up(&round).await;
        result?;
    }
    Ok(())
}

/// Chooses a challenge for each pending authorization. With `is_resumed`, the others get one too, for the cleanup.
async fn choose_challenges(
    session: &Session,
    job: &Job,
    is_resumed: bool,
    order: &mut CaOrder,
) -> Result<Vec<ChallengeTask>, Failure> {
    let mut tasks = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization.map_err(Error::from)?;
        let is_pending = authorization.status == AuthorizationStatus::Pending;
        // `authorized(false)` formats the name without the `*.` of a wildcard.
        let name = authorization
            .identifier()
            .identifier
            .authorized(false)
            .to_string()
            .to_ascii_lowercase();
        let chosen = job.resolver.choose_method(&authorization.challenges, job.record.failures);
        let Some((method, kind)) = chosen else {
            if !is_pending {
                continue;
            }
            let kinds = authorization
                .challenges
                .iter()
                .map(|challenge| resolver::challenge_type_name(&challenge.r#type));
            let offered = kinds.collect::<Vec<_>>().join(", ");
            return Err(Failure::NoChallengeMethod { name, offered });
        };
        if let Some(challenge) = authorization.challenge(kind)
            && (is_pending || is_resumed)
        {
            let key_authorization = session.key_authorization_for(&challenge);
            let challenge = Challenge { name, token: challenge.token.clone(), key_authorization };
            tasks.push(ChallengeTask { method: method.clone(), challenge, is_pending });
        }
    }
    Ok(tasks)
}

/// Groups the challenges into rounds. The rounds run in sequence, and the challenges of one round concurrently. The
/// first round has all challenges whose responses can be published together. Each pending challenge whose solver can
/// publish only one response at a time gets a round of its own. There is always at least one round.
fn group_into_rounds(tasks: Vec<ChallengeTask>) -> Vec<Vec<ChallengeTask>> {
    let needs_own_round =
        |task: &ChallengeTask| task.is_pending && task.method.solver.is_one_at_a_time();
    let (alone, together): (Vec<_>, Vec<_>) = tasks.into_iter().partition(needs_own_round);
    // An empty first round is dropped, unless it is the only round.
    let first = Some(together).filter(|together| !together.is_empty() || alone.is_empty());
    first.into_iter().chain(alone.into_iter().map(|task| vec![task])).collect()
}

/// Publishes the responses of one round, and waits for the CA's verdict. Only the validation has a timeout here. The
/// solver limits its own wait for the responses to become visible.
async fn solve_round(
    job: &Job,
    order: &mut CaOrder,
    round: &[ChallengeTask],
    is_last: bool,
) -> Result<(), Failure> {
    let pending = || round.iter().filter(|task| task.is_pending);
    let present = pending().map(async |task| {
        let presented = task.method.solver.present(&task.challenge, job.record.failures).await;
        presented.map_err(|source| Failure::Solve { name: task.challenge.name.clone(), source })
    });
    try_join_all(present).await?;
    // A resumed order may be past validation already. Its round exists only so that the caller removes the responses.
    if order.state().status != OrderStatus::Pending {
        return Ok(());
    }

    let delay = pending().map(|task| task.method.delay).max().unwrap_or_default();
    sleep(delay).await;
    let verdict = timeout(VALIDATION_MAX, validate(job, order, round, is_last)).await;

    // If validation has failed or timed out, look for the name that is at fault.
    match verdict.unwrap_or(Err(Error::Timeout(None))) {
        Ok(OrderStatus::Invalid) => {
            let unknown = || Error::InvalidOrder(ProblemDetails::default()).into();
            Err(find_failed_validation(order).await.unwrap_or_else(unknown))
        }
        Err(error @ (Error::InvalidOrder(_) | Error::Timeout(None))) => {
            Err(find_failed_validation(order)
                .await
                .unwrap_or_else(|| failure_in_step(VALIDATION)(error)))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(failure_in_step(VALIDATION)(error)),
    }
}

/// Fetches all authorizations, so that iterating over them sends no requests.
async fn fetch_authorizations(order: &mut CaOrder) -> Result<(), Error> {
    retry_bad_nonce!(async {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            authorization?;
        }
        Ok::<_, instant_acme::Error>(())
    })
}

/// Requests validation of a round's challenges, and waits for the verdict. Only the last round can make the order
/// ready, so the others poll their own authorizations and return `Pending`.
async fn validate(
    job: &Job,
    order: &mut CaOrder,
    round: &[ChallengeTask],
    is_last: bool,
) -> Result<OrderStatus, Error> {
    let is_in_round = |token: &str| round.iter().any(|task| task.challenge.token == token);
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let chosen = job.resolver.choose_method(&authorization.challenges, job.record.failures);
        let Some((_, kind)) = chosen else { continue };
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        // An earlier leader may already have requested validation.
        let challenge =
            authorization.challenge(kind).filter(|challenge| is_in_round(&challenge.token));
        let Some(mut challenge) =
            challenge.filter(|challenge| challenge.status == ChallengeStatus::Pending)
        else {
            continue;
        };
        match retry_bad_nonce!(challenge.set_ready()) {
            // A CA may respond with `malformed` if the challenge's validation has already begun.
            Err(error) if error.kind() == "malformed" => {
                debug!(%error, "the challenge is in progress");
            }
            result => result?,
        }
    }

    if is_last {
        return retry_bad_nonce!(order.poll_ready(&poll_policy(VALIDATION_MAX)));
    }
    while is_validating(order, is_in_round).await? {
        sleep(POLL_INTERVAL).await;
    }
    Ok(OrderStatus::Pending)
}

/// Whether the CA has yet to decide on a challenge of this round. Fails if it has rejected one.
async fn is_validating(
    order: &mut CaOrder,
    is_in_round: impl Fn(&str) -> bool,
) -> Result<bool, Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if !authorization.challenges.iter().any(|challenge| is_in_round(&challenge.token)) {
            continue;
        }
        retry_bad_nonce!(async { authorization.refresh().await.map(drop) })?;
        match authorization.status {
            AuthorizationStatus::Pending => return Ok(true),
            AuthorizationStatus::Valid => {}
            _ => return Err(Error::InvalidOrder(ProblemDetails::default())),
        }
    }
    Ok(false)
}

/// Finds the name that failed validation, and the cause.
///
/// An authorization counts only if one of its challenges has an error, because after one failure a CA may invalidate
/// the order's other authorizations too. A finished authorization is preferred. A pending authorization with an error
/// is the second choice, because some CAs, such as step-ca, leave a failed authorization pending.
async fn find_failed_validation(order: &mut CaOrder) -> Option<Failure> {
    let mut pending = None;
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let refreshed = retry_bad_nonce!(async { authorization.refresh().await.map(drop) });
        if refreshed.is_err() || authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let failure = authorization.challenges.iter().find_map(|challenge| {
            Some(Failure::ValidationFailed {
                name: authorization.identifier().to_string(),
                problem: challenge.error.as_ref()?.into(),
                is_tls_challenge: challenge.r#type == ChallengeType::TlsAlpn01,
            })
        });
        if failure.is_some() && authorization.status != AuthorizationStatus::Pending {
            return failure;
        }
        pending = pending.or(failure);
    }
    pending
}

/// The timeout from finalization to issuance.
fn issuance_timeout(options: &Acme) -> Duration {
    options.certificate_timeout.into()
}

/// Removes all challenge responses. Failures are only logged, because a leftover response is harmless.
async fn clean_up(tasks: &[ChallengeTask]) {
    let deadline = Instant::now() + CLEAN_UP_MAX;
    let removals = tasks.iter().map(async |task| {
        let result = timeout_at(deadline, task.method.solver.clean_up(&task.challenge)).await;
        if let Ok(Err(error)) = result {
            warn!(%error, name = task.challenge.name, "the challenge response was not removed");
        }
    });
    join_all(removals).await;
}

/// Whether `preferred` is the issuer of the chain's last certificate. Any chain matches an empty `preferred`.
fn has_preferred_root(chain: &str, preferred: &str) -> bool {
    preferred.is_empty() || root_common_name(chain).as_deref() == Some(preferred)
}

/// Finalizes the order with a signing request, and downloads the certificate with the chain that the options prefer.
async fn finalize(session: &Session, job: &Job, order: &mut CaOrder) -> Result<Issued, Failure> {
    let options = &job.resolver.options;
    let key = job.record.order.as_ref().map_or_default(|order| order.key.clone());
    if order.state().status == OrderStatus::Ready {
        let request = signing_request(&job.record.names, &key, options)?;
        if let Err(error) = retry_bad_nonce!(order.finalize_csr(&request)) {
            // The previous leader may have finalized the order in the meantime, with the same stored key, which is just
            // as good. So the error matters only if the order is still not finalized.
            retry_bad_nonce!(async { order.refresh().await.map(drop) })?;
            if order.state().status == OrderStatus::Ready {
                return Err(error.into());
            }
        }
    }

    let is_preferred = |chain: &str| has_preferred_root(chain, &options.preferred_chain);
    let chain = session.download_chain(order, issuance_timeout(options), is_preferred).await;
    let chain = chain.map_err(failure_in_step(ISSUANCE))?;

    // Check that the certificate matches the key and has all names.
    let pair = Pair::from_pem(&chain, key.expose());
    let pair = pair.map_err(|error| Failure::Unusable(error.to_string()))?;
    if let Some(missing) = job.record.names.iter().find(|name| !pair.names.contains(name)) {
        return Err(Failure::Unusable(format!("it is not for `{missing}`")));
    }
    Ok(Issued { names: job.record.names.clone(), chain, key })
}

#[cfg(test)]
mod tests {
    use instant_acme::Problem;
    use pontoon_config::value;
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn an_authority_has_as_long_as_the_options_say() {
        let options =
            Acme { certificate_timeout: value::Duration::from_secs(7), ..Acme::default() };
        assert_eq!(issuance_timeout(&options), Duration::from_secs(7));
    }

    /// An account's limit was booked on single names, which then waited for up to a day.
    #[test]
    fn a_limit_of_the_account_is_not_one_of_its_names() {
        let is_account_rate_limit = |text: &str| {
            let problem = format!(
                r#"{{"type":"urn:ietf:params:acme:error:rateLimited","detail":"{text}, retry after 2026"}}"#
            );
            let problem = ProblemDetails::from(&serde_json::from_str::<Problem>(&problem).unwrap());
            let failure = Failure::from(Error::Rejected { problem, retry_after: None });
            failure.is_account_rate_limit(&["*.www.a.test".to_owned(), "b.test".to_owned()])
        };
        assert!(is_account_rate_limit(
            "too many new orders (300) from this account in the last 3h"
        ));
        assert!(is_account_rate_limit("Service busy; retry later."));
        assert!(!is_account_rate_limit("too many certificates (50) already issued for 'a.test'"));
        assert!(!is_account_rate_limit(
            "too many certificates (5) already issued for this exact set of identifiers"
        ));
        assert!(!is_account_rate_limit("too many failed authorizations (5) for 'B.test'"));
        assert!(!Failure::Wildcard("a.test".to_owned()).is_account_rate_limit(&[]));
    }

    #[test]
    fn the_chain_with_the_preferred_root_is_taken() {
        let signed_by = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
        };
        let chain = signed_by("Root X2");
        let taken = ["Root X2", "Root X3", ""].map(|name| has_preferred_root(&chain, name));
        assert_eq!(taken, [true, false, true]);
    }
}
