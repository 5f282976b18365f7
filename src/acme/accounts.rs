//! Accounts at authorities: made once, kept in the documents, used by every leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::book::{Book, Changes};
use super::error::Error;
use super::http_client::Wire;
use super::list::List;
use super::order::Failure;
use super::resolver::Resolver;
use super::session::Session;
use super::state::{Account, DOCUMENT, Key, Place, State, encoded};

/// Authorities by resolver and directory.
#[derive(Default)]
pub(crate) struct Accounts(Mutex<BTreeMap<Place, Arc<tokio::sync::Mutex<Authority>>>>);

/// What is known of an authority beside the documents.
#[derive(Default)]
struct Authority {
    wire: Option<Arc<Wire>>,
    list: Arc<List>,
    /// It has been told where to write to.
    moved: bool,
    failed: Option<(Instant, Arc<Error>)>,
}

impl Accounts {
    /// A session at an authority; makes the account where there is none yet.
    pub(crate) async fn session(
        &self,
        book: &Arc<dyn Book>,
        resolver: &Resolver,
        directory: &str,
    ) -> Result<Session, Failure> {
        let asked = Instant::now();
        let authority = {
            let mut all = self.0.lock();
            all.entry((resolver.name.clone(), directory.to_owned())).or_default().clone()
        };
        // Whoever comes second waits for the first: two accounts would be one too many. If it is down, all have waited.
        let mut authority = authority.lock().await;
        if let Some((since, error)) = &authority.failed
            && *since >= asked
        {
            return Err(Error::Before(error.clone()).into());
        }
        match authority.session(book, resolver, directory).await {
            Err(Failure::Authority(error)) => {
                let error = Arc::new(error);
                authority.failed = Some((Instant::now(), error.clone()));
                Err(Error::Before(error).into())
            }
            result => result,
        }
    }

    /// The authority does not know the account any more: the next session makes another.
    pub(crate) async fn forget(
        &self,
        book: &Arc<dyn Book>,
        resolver: &Resolver,
        directory: &str,
    ) -> Result<(), Failure> {
        warn!(
            resolver = resolver.name,
            directory, "the CA does not know the stored account; registering a new one"
        );
        let delete = vec![Key::Account { resolver: &resolver.name, directory }.to_string()];
        book.store(DOCUMENT, Changes { delete, ..Changes::default() }).await?;
        Ok(())
    }
}

impl Authority {
    async fn session(
        &mut self,
        book: &Arc<dyn Book>,
        resolver: &Resolver,
        directory: &str,
    ) -> Result<Session, Failure> {
        let options = &resolver.options;
        let wire = match &self.wire {
            Some(wire) => wire.clone(),
            None => self.wire.insert(Arc::new(Wire::new(directory, options)?)).clone(),
        };
        let stored = stored(book, resolver, directory).filter(|account| !account.url.is_empty());
        if let Some(account) = stored {
            match Session::restore(wire.clone(), self.list.clone(), &account).await {
                Ok(session) => {
                    self.update(book, resolver, account, &session).await?;
                    return Ok(session);
                }
                Err(error) if error.is_about_key() => {
                    let resolver = &resolver.name;
                    warn!(resolver, directory, %error, "registering a new account with the CA");
                }
                Err(error) => return Err(error.into()),
            }
        }
        // Only the first authority is the one that the binding is for.
        let eab = options.eab.as_ref().filter(|_| directory == options.ca_server);
        let (session, account) =
            Session::register(wire, self.list.clone(), directory, options, eab).await?;
        info!(resolver = resolver.name, directory, account = account.url, "account registered");
        store(book, resolver, &account).await?;
        self.moved = true;
        Ok(session)
    }

    /// Tells the authority where to write to, where that has changed. Certificates do not depend on it.
    async fn update(
        &mut self,
        book: &Arc<dyn Book>,
        resolver: &Resolver,
        account: Account,
        session: &Session,
    ) -> Result<(), Failure> {
        let email = &resolver.options.email;
        if self.moved || account.email == *email {
            return Ok(());
        }
        self.moved = true;
        match session.move_to(email).await {
            Ok(()) => store(book, resolver, &Account { email: email.clone(), ..account }).await,
            // The order will say the same, and then it matters.
            Err(error) => {
                warn!(%error, resolver = resolver.name, "the CA rejected the new `email`");
                Ok(())
            }
        }
    }
}

fn stored(book: &Arc<dyn Book>, resolver: &Resolver, directory: &str) -> Option<Account> {
    let accounts = State::of(&book.documents()).accounts;
    let mine = |((of, _), account): &(&Place, &Account)| {
        *of == resolver.name && account.directory == directory
    };
    accounts.iter().find(mine).map(|(_, account)| account.clone())
}

async fn store(
    book: &Arc<dyn Book>,
    resolver: &Resolver,
    account: &Account,
) -> Result<(), Failure> {
    let key = Key::Account { resolver: &resolver.name, directory: &account.directory };
    let set = vec![(key.to_string(), encoded(account))];
    book.store(DOCUMENT, Changes { set, ..Changes::default() }).await?;
    Ok(())
}
