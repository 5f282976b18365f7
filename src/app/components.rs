//! Builds everything that depends on the live startup options, in the same way for the start and for a reload.
//!
//! [`Components::prepare`] does all that can fail and has no effect on traffic. [`Components::commit`] cannot fail.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use anyhow::Result;
use pontoon_api::ControlPlane;
use pontoon_api::parts::DeferredSettings;
use pontoon_base::task::Group;
use pontoon_compile::Settings;
use pontoon_control::tls::acme::{self, Resolvers};
use pontoon_entrypoint::host_resolver::HostResolver;
use pontoon_entrypoint::{Gate, Shared};
use pontoon_http::SharedHandler;
use pontoon_limits::rate::Checkpoints;
use pontoon_observe::{self as observe, Observer, Observers, log};
use pontoon_plan as plan;
use pontoon_replica::challenges::Challenges;
use pontoon_startup::Startup;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::features::Features;
use super::leader_work::{self, LeaderWork};
use super::settings::{Transports, limit_bodies, settings_with, unread_authorities};
use super::socket::Commands;
use super::{api_base_path, http_challenges, limits, quic_resets, services};

/// What lasts as long as the process, and is built before the components.
pub(super) struct Base {
    pub(super) startup: watch::Sender<Arc<Startup>>,
    pub(super) plane: ControlPlane,
    pub(super) features: Features,
    pub(super) observers: Arc<Observers>,
    pub(super) log: log::Handle,
    pub(super) tasks: Group,
}

pub(super) struct Components {
    pub(super) base: Base,
    pub(super) plan: plan::Handle,
    pub(super) settings: watch::Sender<Arc<Settings>>,
    pub(super) api_settings: DeferredSettings,
    pub(super) commands: watch::Sender<Option<Arc<Commands>>>,
    pub(super) resolvers: Arc<Resolvers>,
    pub(super) challenges: Arc<Challenges>,
    pub(super) work: LeaderWork,
    pub(super) rate_checkpoints: Arc<Checkpoints>,
    /// Makes this peer drain, leave the cluster, and exit.
    pub(super) leaving: CancellationToken,
    shared: Shared,
    reusable: Reusable,
}

/// What the next configuration keeps unless its options differ.
struct Reusable {
    transports: Transports,
    host_resolver: Option<HostResolver>,
    /// Ends the event streams of the API.
    api_access: CancellationToken,
    /// Options that cannot work. A start goes on without them.
    errors: Vec<String>,
}

pub(super) struct Prepared {
    /// For the entry points.
    pub(super) shared: Shared,
    startup: Arc<Startup>,
    log: Option<log::Prepared>,
    observers: observe::Prepared,
    pub(super) settings: Settings,
    commands: Commands,
    resolvers: acme::Prepared,
    work: leader_work::Prepared,
    reusable: Reusable,
}

impl Components {
    /// Nothing is configured until the first commit.
    pub(super) fn new(base: Base) -> Result<Self> {
        let (startup, store) = (base.startup.borrow().clone(), &base.plane.store);
        let resolvers = Arc::new(Resolvers::new(store.clone(), base.plane.readiness.view.clone()));
        let transports = Transports::new(&startup, None)?;
        let rate_checkpoints = limits::start(&startup, store, &base.tasks)?;
        let settings = Settings {
            limits: rate_checkpoints.limits(),
            issued: Some(resolvers.served()),
            ..settings_with(&startup, HashMap::new(), &base.features, &transports)?
        };
        let plan = plan::Handle::default();
        let shared = Shared::new(plan.clone())
            .with_quic_resets(store.cluster().and_then(|it| quic_resets::policy(it, &base.tasks)))
            .with_model_reader(settings.model_reader);
        let api_settings = DeferredSettings::default();
        let current = api_settings.clone();
        let watches = base.plane.watcher.clone().run(Box::new(move || current.get()));
        base.tasks.spawn_until_stopped(store.replica().until_released(watches));
        Ok(Self {
            work: LeaderWork::new(&base.plane, resolvers.clone()),
            rate_checkpoints,
            base,
            plan,
            settings: watch::Sender::new(Arc::new(settings)),
            api_settings,
            commands: watch::Sender::default(),
            resolvers,
            challenges: Arc::default(),
            leaving: CancellationToken::new(),
            shared,
            reusable: Reusable {
                transports,
                host_resolver: None,
                api_access: CancellationToken::new(),
                errors: Vec::new(),
            },
        })
    }

    pub(super) fn gate(&self) -> &Gate {
        self.shared.gate()
    }

    pub(super) fn startup(&self) -> Arc<Startup> {
        self.base.startup.borrow().clone()
    }

    /// Reads and opens files, so it blocks.
    pub(super) fn prepare(&self, startup: Arc<Startup>) -> Result<Prepared> {
        let base = &self.base;
        let mut reusable = self.next_reusable(&startup)?;
        let services = self.internal_services(&startup, reusable.api_access.clone())?;
        let api = services::api_of_commands(
            &startup,
            &base.plane,
            &services,
            self.api_settings.clone(),
            self.leaving.clone(),
        );
        let commands = Commands { api: LazyLock::new(api), base_path: api_base_path(&startup) };
        let active = self.settings.borrow().clone();
        let settings = Settings {
            generation: active.generation + 1,
            limits: active.limits.clone(),
            issued: active.issued.clone(),
            sessions: active.sessions.clone(),
            maintenance: active.maintenance.load_full().into(),
            ..settings_with(&startup, services, &base.features, &reusable.transports)?
        };
        let resolvers = self.resolvers.prepare(&startup.certificates_resolvers, &base.tasks)?;
        let work = self.work.prepare(&self.startup(), &startup);
        let unused = work.errors.iter().map(|(_, it)| format!("{it}: this provider is not used"));
        reusable.errors.extend(unused);
        let log = base.log.prepare(&startup.log.clone().unwrap_or_default())?;
        let observers = base.observers.prepare(&observe::Sections {
            access_log: startup.access_log.clone(),
            metrics: startup.metrics.clone(),
            tracing: startup.tracing.clone(),
            counts_traffic: startup.api.is_some(),
        })?;
        let observer = (!observers.is_empty()).then(|| base.observers.clone() as Arc<dyn Observer>);
        let shared = (self.shared.clone())
            .with_observers(observer, observers.tracer())
            .with_host_resolver(reusable.host_resolver.clone())
            .with_alpn_challenges(
                has_tls_challenge(&startup).then(|| self.challenges.proofs.clone()),
            );
        Ok(Prepared {
            shared,
            startup,
            log,
            observers,
            settings,
            commands,
            resolvers,
            work,
            reusable,
        })
    }

    fn next_reusable(&self, next: &Startup) -> Result<Reusable> {
        let (running, active) = (self.startup(), &self.reusable);
        let mut errors = unread_authorities(next);
        let kept =
            active.host_resolver.clone().filter(|_| running.host_resolver == next.host_resolver);
        let host_resolver = kept.or_else(|| {
            HostResolver::new(next.host_resolver.as_ref()?, self.base.tasks.clone()).unwrap_or_else(
                |error| {
                    errors.push(format!("{error}: hosts are matched as they are"));
                    None
                },
            )
        });
        Ok(Reusable {
            transports: Transports::new(next, Some(&active.transports))?,
            host_resolver,
            api_access: if has_same_api_access(&running, next) {
                active.api_access.clone()
            } else {
                CancellationToken::new()
            },
            errors,
        })
    }

    fn internal_services(
        &self,
        startup: &Startup,
        api_access: CancellationToken,
    ) -> Result<HashMap<String, SharedHandler>> {
        let plane = &self.base.plane;
        let native = services::calls(
            startup,
            plane,
            self.api_settings.clone(),
            self.leaving.clone(),
            api_access,
        )?;
        let mut all = services::internal_services(startup, plane, native);
        if startup.metrics.as_ref().is_some_and(|it| it.prometheus.is_some()) {
            all.insert("prometheus@internal".to_owned(), self.base.observers.exposition());
        }
        if let Some(rest) = services::rest(startup, &plane.store, &plane.readiness.view) {
            all.insert("rest@internal".to_owned(), rest);
        }
        if !http_challenges(startup).is_empty() {
            all.insert("acme-http@internal".to_owned(), self.challenges.clone());
        }
        Ok(all)
    }

    /// What a start would only log. A reload is refused for it, unless the running configuration has the same error.
    pub(super) fn new_errors(&self, prepared: &Prepared) -> Vec<String> {
        let mut errors = prepared.reusable.errors.clone();
        errors.retain(|error| !self.reusable.errors.contains(error));
        errors.extend(prepared.log.iter().flat_map(|log| log.errors.clone()));
        errors.extend_from_slice(&prepared.observers.errors);
        errors.extend(self.resolvers.check(&prepared.resolvers));
        errors.extend(self.base.features.check_reload(&prepared.startup));
        errors
    }

    /// The plan follows in the background. The caller commits the resolvers, since their challenges may need new ports.
    pub(super) fn commit(&mut self, prepared: Prepared) -> acme::Prepared {
        let Prepared {
            startup, log, observers, settings, commands, resolvers, work, reusable, ..
        } = prepared;
        let base = &self.base;
        if let Some(log) = log {
            base.log.commit(log, &base.tasks);
        }
        let weak = settings.weak_entry_points();
        for text in
            reusable.errors.iter().chain(&observers.errors).chain(weak.iter().map(|(_, text)| text))
        {
            error!("{text}");
        }
        base.observers.commit(observers, &base.tasks);
        let over_tcp = settings.entry_points.iter().filter(|(_, model)| !model.udp);
        base.observers.set_entry_points(over_tcp.map(|(name, _)| name.as_str()));
        limit_bodies(&startup);
        if !has_same_api_access(&self.startup(), &startup) {
            self.reusable.api_access.cancel();
        }
        let settings = Arc::new(settings);
        self.api_settings.set(&settings);
        self.settings.send_replace(settings);
        self.commands.send_replace(Some(Arc::new(commands)));
        self.work.commit(work);
        self.reusable = reusable;
        resolvers
    }
}

fn has_same_api_access(old: &Startup, new: &Startup) -> bool {
    let [old, new] =
        [old, new].map(|it| it.api.as_ref().map(|api| (api.insecure, &api.token_file, &api.login)));
    old == new
}

fn has_tls_challenge(startup: &Startup) -> bool {
    let mut acme = startup.certificates_resolvers.values().filter_map(|one| one.acme.as_ref());
    acme.any(|acme| acme.tls_challenge.is_some())
}
