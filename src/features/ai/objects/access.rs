//! Checks the objects that a request names against its caller, and finds their account.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use pontoon_ai_formats::references::{self, Kind, Reference};
use pontoon_ai_formats::{Failure, ids};
use pontoon_base::{hex, wildcard};
use pontoon_http::Exchange;
use pontoon_middleware::plugin::config::SECRET_URN;
use pontoon_service::ai;

use super::account::{Account, AccountId, Home};
use super::id::{self, EVERYBODY, Object, OwnerKey, Ownership, Sealed, Secret};
use crate::caller::Caller;
use crate::gateway::Gateway;

/// Precedes the home, `_` and encrypted reasoning. That needs no owner, since the provider stores nothing.
pub(super) const HOME_MARKER: &str = "pontoonh";
const SECRET_BYTES_MIN: usize = 8;

/// For a gateway without `idSecrets`, cluster and token.
static PROCESS_SECRET: LazyLock<Secret> = LazyLock::new(rand::random);

/// The rules of one service.
pub(crate) struct Policy {
    pub accounts: Vec<Account>,
    pub is_strict: bool,
    shared: Vec<String>,
    secrets: Vec<Secret>,
    gateway: Arc<Gateway>,
}

enum Owner {
    Everybody,
    Key(OwnerKey),
    /// The name and who vouches for it.
    User(String),
}

/// What a string of the request is replaced with.
struct Edit {
    range: Range<usize>,
    kind: Kind,
    raw: String,
    /// `None` if no account may get it.
    account: Option<AccountId>,
}

/// One request's access to objects.
pub(crate) struct Access {
    pub(super) policy: Arc<Policy>,
    owner: Owner,
    team: Option<Arc<str>>,
    /// The configured ones, then the cluster's.
    secrets: Vec<Secret>,
    /// The only account that can serve the request.
    pub required: Option<AccountId>,
    /// The account that can read the conversation's latest reasoning.
    pub preferred: Option<AccountId>,
    /// The ids as the client wrote them, by the provider's.
    pub(super) presented: HashMap<String, String>,
    edits: Vec<Edit>,
}

/// Does not distinguish the id of another owner from an invented one.
pub(crate) fn not_found(id: &str) -> Failure {
    Failure::new(
        404,
        "not_found",
        format!("`{id:.160}` does not exist, or belongs to another key or team"),
    )
}

impl Policy {
    pub(crate) fn new(
        options: &ai::Ai,
        service: &str,
        gateway: Arc<Gateway>,
    ) -> Result<Self, String> {
        if options.id_secrets.iter().any(|it| it.expose().trim().len() < SECRET_BYTES_MIN) {
            return Err(
                "a secret is too short; generate one with `openssl rand -hex 32`".to_owned()
            );
        }
        if options.id_secrets.iter().any(|it| it.expose().trim().starts_with(SECRET_URN)) {
            return Err("refers to a secret that Kubernetes has not provided".to_owned());
        }
        gateway.objects.is_used.notify_one();
        Ok(Self {
            accounts: Account::of_all(service, &options.targets),
            is_strict: options.strict_ids,
            shared: options.shared_ids.clone(),
            secrets: options.id_secrets.iter().map(|it| id::secret(it.expose())).collect(),
            gateway,
        })
    }

    pub(crate) fn has_several_accounts(&self) -> bool {
        self.accounts.first().is_some_and(|first| self.accounts.iter().any(|it| it.id != first.id))
    }

    pub(super) fn is_shared(&self, raw: &str) -> bool {
        self.shared.iter().any(|pattern| wildcard::matches(pattern, raw))
    }
}

impl Owner {
    fn of(caller: &Caller, exchange: &Exchange) -> Self {
        if let Some(sha256) = &caller.key_sha256 {
            return Self::Key(id::owner_key(&hex::lower(sha256)));
        }
        let claim = |name: &str| caller.claims.as_ref()?.get(name);
        if let Some(subject) = claim("sub") {
            return Self::User(serde_json::json!([claim("iss"), subject]).to_string());
        }
        let record = exchange.record();
        let user = record.identities.iter().rfind(|it| !it.name.is_empty());
        user.map_or(Self::Everybody, |it| Self::User(format!("{}\n{}", it.middleware, it.name)))
    }

    fn key(&self, secret: &Secret) -> OwnerKey {
        match self {
            Self::Everybody => EVERYBODY,
            Self::Key(key) => *key,
            Self::User(name) => id::derive(secret, &[b"user", name.as_bytes()]),
        }
    }
}

impl Access {
    pub(crate) fn new(policy: &Arc<Policy>, exchange: &Exchange) -> Self {
        let caller = Caller::of(exchange);
        Self {
            policy: policy.clone(),
            owner: Owner::of(&caller, exchange),
            team: caller.team,
            secrets: policy
                .secrets
                .iter()
                .copied()
                .chain(policy.gateway.objects.secrets())
                .collect(),
            required: None,
            preferred: None,
            presented: HashMap::new(),
            edits: Vec::new(),
        }
    }

    pub(crate) fn has_owner(&self) -> bool {
        !matches!(self.owner, Owner::Everybody)
    }

    /// Whether new objects get sealed ids. Without an owner and with one account, there is nothing to seal.
    pub(crate) fn seals(&self) -> bool {
        let policy = &self.policy;
        policy.is_strict
            || self.required.is_some()
            || ((self.has_owner() || policy.has_several_accounts())
                && policy.gateway.objects.is_supported())
    }

    pub(super) fn sealing_secret(&self, account: &Account) -> Secret {
        self.secrets.first().copied().or(account.secret).unwrap_or_else(|| *PROCESS_SECRET)
    }

    /// For the objects that this request creates.
    pub(super) fn ownership(&self, account: &Account) -> Ownership {
        let key = self.owner.key(&self.sealing_secret(account));
        if let Some(team) = &self.team {
            self.policy.gateway.objects.note_team_key(key, team);
        }
        let team = id::team_tag(&key, self.team.as_deref().unwrap_or_default());
        Ownership { key, team, home: account.home() }
    }

    fn all_secrets(&self) -> impl Iterator<Item = &Secret> {
        let tokens = self.policy.accounts.iter().filter_map(|it| it.secret.as_ref());
        self.secrets.iter().chain(tokens).chain([&*PROCESS_SECRET])
    }

    /// The object, if the caller may use it.
    pub(crate) fn open(&self, id: &str) -> Option<Object> {
        let sealed = Sealed::parse(id)?;
        let mut object =
            self.all_secrets().find_map(|secret| sealed.open(sealed.unwrap_key(secret)));
        // The client may have sealed this one itself, which gains it no more than sending the provider's id.
        if object.is_none() && !self.policy.is_strict {
            let of_team = self.policy.gateway.objects.team_key(sealed.team);
            let mut keys = [self.owner.key(&PROCESS_SECRET), EVERYBODY].into_iter().chain(of_team);
            object = keys.find_map(|key| sealed.open(key));
        }
        object.filter(|object| {
            let Ownership { key, team, .. } = object.ownership;
            key == EVERYBODY
                || self.all_secrets().any(|secret| self.owner.key(secret) == key)
                || self.team.as_ref().is_some_and(|name| id::team_tag(&key, name) == team)
        })
    }

    pub(crate) fn account_of(&self, object: &Object) -> Option<AccountId> {
        object.ownership.home.find(&self.policy.accounts)
    }

    /// Checks an id without which the request cannot run, and binds the request to its account. `None` for a provider's own id.
    pub(crate) fn require(&mut self, id: &str) -> Result<Option<Object>, Failure> {
        if !id::is_sealed(id) {
            self.check_raw(id)?;
            self.presented.insert(ids::without_account(id), id.to_owned());
            return Ok(None);
        }
        let object = self.open(id).ok_or_else(|| not_found(id))?;
        let account = self.account_of(&object).ok_or_else(|| {
            let message =
                format!("`{id:.160}` is stored in an account that is not a target of this service");
            Failure::new(404, "account_not_found", message)
        })?;
        if *self.required.get_or_insert(account) != account {
            return Err(Failure::invalid(
                "the request names objects that are stored in different accounts",
            ));
        }
        self.presented.insert(object.raw.clone(), id.to_owned());
        Ok(Some(object))
    }

    fn check_raw(&self, raw: &str) -> Result<(), Failure> {
        if self.policy.is_shared(raw) {
            return Ok(());
        }
        if self.policy.is_strict {
            let message = format!(
                "`{raw:.160}` names no object that was stored through this gateway; create the \
                 object again, or add it to the service's `sharedIds`. To continue a translated \
                 response, send the whole conversation"
            );
            return Err(Failure::new(403, "id_not_allowed", message));
        }
        let issued = self.policy.gateway.objects.issued(raw);
        if issued.is_empty() || issued.iter().any(|id| self.open(id).is_some()) {
            return Ok(());
        }
        Err(not_found(raw))
    }

    /// Checks the references of a request's body. In a batch all are required, since no other target could take over.
    pub(crate) fn check(
        &mut self,
        references: Vec<Reference<'_>>,
        is_batch: bool,
    ) -> Result<(), Failure> {
        for Reference { kind, id, range } in references {
            let is_translated = kind != Kind::External && ids::response_of(&id).is_some();
            let edit = match kind {
                Kind::Encrypted => self.encrypted(&id),
                _ if is_translated => None,
                Kind::Item | Kind::Own if !is_batch => self.optional(kind, &id),
                Kind::Hint => self.optional(kind, &id),
                Kind::Item | Kind::Own | Kind::Object | Kind::BatchFile | Kind::External => {
                    self.require(&id)?.map(|object| (object.raw, self.required))
                }
            };
            if let Some((raw, account)) = edit {
                self.preferred = account.or(self.preferred);
                self.edits.push(Edit { range, kind, raw, account });
            }
        }
        Ok(())
    }

    fn optional(&mut self, kind: Kind, id: &str) -> Option<(String, Option<AccountId>)> {
        let Some(object) = self.open(id) else {
            // A provider completes an item from what it has stored under its id.
            let is_withheld = kind == Kind::Item && (self.policy.is_strict || id::is_sealed(id));
            return is_withheld.then(|| (String::new(), None));
        };
        self.presented.insert(object.raw.clone(), id.to_owned());
        let account = self.account_of(&object);
        Some((object.raw, account))
    }

    fn encrypted(&self, text: &str) -> Option<(String, Option<AccountId>)> {
        let (home, content) = text.strip_prefix(HOME_MARKER)?.split_once('_')?;
        let home = Home(id::from_hex(home)?.try_into().ok()?);
        Some((content.to_owned(), home.find(&self.policy.accounts)))
    }

    /// The checked `body` for `account`. Items of other accounts get a mark for which `adapt` removes their ids and reasoning.
    pub(crate) fn body_for(&self, account: &Account, body: &Bytes) -> Bytes {
        if self.edits.is_empty() {
            return body.clone();
        }
        let foreign = ids::account("");
        let edits = self.edits.iter().map(|edit| {
            let content = match (edit.account == Some(account.id), edit.kind) {
                (true, _) => edit.raw.clone(),
                (false, Kind::Encrypted) => format!("{foreign}{}", edit.raw),
                (false, Kind::Hint) => edit.raw.clone(),
                (false, _) => format!("msg_{foreign}0"),
            };
            (edit.range.clone(), content)
        });
        references::replace(body, edits).into()
    }
}
