//! `ecs`: routers and services from the labels of containers that run on AWS ECS.
//!
//! As in Traefik v3. AWS reports no changes, so all tasks are polled every `refreshSeconds`.
//!
//! Differs: a task that is not healthy is omitted on machines of EC2, too.

mod client;
mod options;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use serde::Deserialize;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::catalog::{Catalog, Listed, Rules, key};
use super::follow::{Feed, Source, follow};
use super::labels::constraints::About;
use super::labels::normalized;
use super::{Provider, ProviderError, Updates};
use client::{Client, Error, Machine};

pub use options::Ecs;

use tasks::{Definition, Running, Task};

/// The maximum number of items in one AWS call.
const BATCH_SIZE: usize = 100;

/// The provider of the clusters of one region.
pub struct EcsProvider {
    rules: Rules,
    options: Ecs,
    refresh: Duration,
}

impl EcsProvider {
    /// Does not connect yet. The error names the option.
    pub fn new(options: &Ecs) -> Result<Self, ProviderError> {
        let named = |error: String| ProviderError::Source(format!("providers.ecs: {error}"));
        let seconds = u64::try_from(options.refresh_seconds).ok().filter(|seconds| *seconds > 0);
        if options.access_key_id.is_empty() != options.secret_access_key.is_empty() {
            return Err(named(
                "accessKeyID: must be set together with `secretAccessKey`".to_owned(),
            ));
        }
        let (constraints, default_rule) = (&options.constraints, &options.default_rule);
        let rules = Rules::parse("traefik", constraints, default_rule, About::Labels);
        Ok(Self {
            rules: Rules {
                exposed_by_default: options.exposed_by_default,
                ..rules.map_err(named)?
            },
            refresh: seconds
                .map(Duration::from_secs)
                .ok_or_else(|| named("refreshSeconds: must be above 0".to_owned()))?,
            options: options.clone(),
        })
    }

    /// A container, if it is used.
    fn listed(&self, running: Running) -> Option<Listed> {
        let enabled = self.rules.enables(&running.labels);
        let used = *enabled.as_ref().unwrap_or(&true)
            && self.rules.constraint.is_met_by_labels(&running.labels);
        let service = normalized(&running.name);
        used.then(|| Listed {
            name: service.clone(),
            service,
            owner: running.owner,
            age: running.age,
            labels: running.labels,
            address: running.address,
            ports: running.ports,
            secured: None,
            problem: enabled.err(),
        })
    }
}

/// The state of polling ECS.
struct Following<'a> {
    provider: &'a EcsProvider,
    catalog: Catalog<'a>,
    /// Definitions are immutable, so each is fetched once and cached while a task uses it.
    definitions: BTreeMap<String, Definition>,
    client: Option<Arc<Client>>,
}

impl Following<'_> {
    async fn fetch_instances(
        &mut self,
        client: &Client,
    ) -> Result<BTreeMap<String, Listed>, Error> {
        let options = &self.provider.options;
        let clusters = if options.auto_discover_clusters {
            client.ecs_list("ListClusters", "clusterArns", json!({})).await?
        } else {
            options.clusters.clone()
        };
        let mut found = BTreeMap::new();
        let mut used = BTreeSet::new();
        for cluster in clusters {
            let tasks = tasks(client, &cluster).await?;
            let machines = machines(client, &cluster, &tasks, options.ecs_anywhere).await?;
            for task in tasks {
                let name = &task.definition_arn;
                if !self.definitions.contains_key(name) {
                    self.definitions.insert(name.clone(), definition(client, name).await?);
                }
                used.insert(name.clone());
                let Some(definition) = self.definitions.get(name) else { continue };
                let machine = machines.get(&task.container_instance_arn);
                for running in task.running(definition, machine, options.healthy_tasks_only) {
                    let key = key(&[&running.name, &running.id]);
                    found.extend(self.provider.listed(running).map(|listed| (key, listed)));
                }
            }
        }
        self.definitions.retain(|name, _| used.contains(name));
        Ok(found)
    }
}

/// The tasks of a cluster whose desired status is running.
async fn tasks(client: &Client, cluster: &str) -> Result<Vec<Task>, Error> {
    #[derive(Deserialize)]
    struct Response {
        tasks: Vec<Task>,
    }
    let input = json!({"cluster": cluster, "desiredStatus": "RUNNING"});
    let names = client.ecs_list("ListTasks", "taskArns", input).await?;
    let mut all = Vec::new();
    for some in names.chunks(BATCH_SIZE) {
        let input = json!({"cluster": cluster, "tasks": some});
        let reply: Response = client.ecs("DescribeTasks", &input).await?;
        all.extend(reply.tasks);
    }
    Ok(all)
}

async fn definition(client: &Client, name: &str) -> Result<Definition, Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Response {
        task_definition: Definition,
    }
    let input = json!({"taskDefinition": name});
    let reply: Response = client.ecs("DescribeTaskDefinition", &input).await?;
    Ok(reply.task_definition)
}

/// The machines that tasks are on, by the names that ECS has for them.
async fn machines(
    client: &Client,
    cluster: &str,
    tasks: &[Task],
    anywhere: bool,
) -> Result<BTreeMap<String, Machine>, Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Response {
        container_instances: Vec<Instance>,
    }
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase", default)]
    struct Instance {
        container_instance_arn: String,
        ec2_instance_id: String,
    }
    let names: BTreeSet<&str> = tasks.iter().map(|task| &*task.container_instance_arn).collect();
    let names: Vec<&str> = names.into_iter().filter(|name| !name.is_empty()).collect();
    let mut found = BTreeMap::new();
    for some in names.chunks(BATCH_SIZE) {
        let input = json!({"cluster": cluster, "containerInstances": some});
        let reply: Response = client.ecs("DescribeContainerInstances", &input).await?;
        let ids = reply.container_instances.iter().map(|one| &*one.ec2_instance_id);
        // Machines outside of EC2 have names of their own kind.
        let (managed, ec2): (Vec<&str>, Vec<&str>) = ids.partition(|id| id.starts_with("mi-"));
        let mut machines = Vec::new();
        if !ec2.is_empty() {
            machines.extend(client.instances(&ec2).await?);
        }
        if anywhere && !managed.is_empty() {
            machines.extend(client.managed(&managed).await?);
        }
        for one in &reply.container_instances {
            let machine = machines.iter().find(|machine| machine.id == one.ec2_instance_id);
            let name = &one.container_instance_arn;
            found.extend(machine.map(|machine| (name.clone(), machine.clone())));
        }
    }
    Ok(found)
}

#[async_methods]
impl Source for Following<'_> {
    type Error = Error;

    async fn follow(&mut self, feed: &mut Feed) -> Result<(), Error> {
        // The client keeps its region and credentials across retries.
        let client = match &self.client {
            Some(client) => client.clone(),
            None => self.client.insert(Client::new(&self.provider.options).await?.into()).clone(),
        };
        loop {
            let found = self.fetch_instances(&client).await?;
            self.catalog.replace(found).await;
            feed.send(self.catalog.entries());
            feed.works();
            tokio::time::sleep(self.provider.refresh).await;
        }
    }
}

#[async_methods]
impl Provider for EcsProvider {
    fn name(&self) -> &'static str {
        "ecs"
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let catalog = Catalog::new("container", &self.rules);
        let definitions = BTreeMap::new();
        let source = Following { provider: self, catalog, definitions, client: None };
        follow("ecs", source, updates, stop).await
    }

    /// All peers see the same AWS state.
    async fn digest(&self) -> Option<String> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_are_used_as_their_labels_say() {
        let hidden = Ecs { exposed_by_default: false, ..Ecs::default() };
        let constraints = "Label(`stage`, `live`)".to_owned();
        let constrained = Ecs { constraints, ..Ecs::default() };
        for (options, label, used) in [
            (&Ecs::default(), ("a", "b"), true),
            (&Ecs::default(), ("traefik.enable", "false"), false),
            (&hidden, ("a", "b"), false),
            (&hidden, ("traefik.enable", "true"), true),
            (&constrained, ("a", "b"), false),
            (&constrained, ("stage", "live"), true),
        ] {
            let labels = [(label.0.to_owned(), label.1.to_owned())].into();
            let (name, address) = ("service-web-app".to_owned(), "10.0.0.1".to_owned());
            let (id, owner) = ("1".to_owned(), name.clone());
            let running = Running { name, id, owner, age: 0, labels, address, ports: Vec::new() };
            let provider = EcsProvider::new(options).unwrap();
            assert_eq!(provider.listed(running).is_some(), used, "{label:?}");
        }
    }

    #[test]
    fn options_that_cannot_work_are_named() {
        let slow = Ecs { refresh_seconds: 0, ..Ecs::default() };
        let half = Ecs { access_key_id: "a".to_owned(), ..Ecs::default() };
        for (options, part) in [(slow, "refreshSeconds"), (half, "accessKeyID")] {
            let error = EcsProvider::new(&options).err().unwrap().to_string();
            assert!(error.starts_with(&format!("providers.ecs: {part}: ")), "{error}");
        }
    }
}
