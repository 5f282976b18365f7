"""Mocks of the sources that speak HTTP."""

import json
from collections.abc import Iterator

from . import docker
from .server import APP, Connection, Json, Request, Source

# A Gateway names the port of its entry point. Each peer has a loopback address of its own.
WEB_PORT = 7380


class Http(Source):
    OPTION = "http"

    def options(self) -> Json:
        return {"endpoint": self.url, "pollInterval": "200ms"}

    def configuration(self) -> object:
        routers: Json = {site: {"rule": self.rule(site), "service": site} for site in self.sites}
        http = {
            "routers": routers,
            "services": {site: {"loadBalancer": {"servers": [{"url": APP.url}]}} for site in routers},
        }
        if "private" in routers:
            routers["private"]["middlewares"] = ["guard"]
            http["middlewares"] = {"guard": {"ipAllowList": {"sourceRange": ["192.0.2.0/24"]}}}
        return {"http": http} if routers else {}

    def handle(self, request: Request, connection: Connection) -> None:
        connection.respond(200, self.configuration())


class Labeled(Source):
    def labels(self, site: str) -> dict[str, str]:
        return {
            f"traefik.http.routers.{site}.rule": self.rule(site),
            f"traefik.http.services.{site}.loadbalancer.server.port": str(APP.port),
        }

    def tags(self, site: str) -> list[str]:
        return [f"{key}={value}" for key, value in self.labels(site).items()]


class Docker(Labeled):
    OPTION, EVENT = "docker", "container"

    def resources(self) -> Json:
        return docker.resources(docker.container(site, self.labels(site), "127.0.0.1") for site in self.sites)

    def handle(self, request: Request, connection: Connection) -> None:
        if request.path == "/events":
            sites = (site for added, deleted in self.changes(self.version) for site in added | deleted)
            connection.stream_events({"Type": self.EVENT, "Action": "update", "Actor": {"ID": site}} for site in sites)
        else:
            found = self.resources().get(request.path)
            connection.respond(404 if found is None else 200, found)


class Swarm(Docker):
    OPTION, EVENT = "swarm", "service"

    def resources(self) -> Json:
        network = {"Network": {"Spec": {"Name": "net"}}, "Addresses": ["127.0.0.1/8"]}
        task = {"Slot": 1, "Status": {"State": "running"}, "NetworksAttachments": [network]}
        return {
            "/services": [{"ID": site, "Spec": {"Name": site, "Labels": self.labels(site)}} for site in self.sites],
            "/tasks": [{"ID": site, "ServiceID": site, **task} for site in self.sites],
        }


class Agent(Labeled):
    """Consul or Nomad, with blocking queries."""

    INDEX = "X-Consul-Index"
    is_filtered = False

    def options(self) -> Json:
        return {"endpoint": {"address": self.url}, "watch": True}

    def resources(self) -> Json:
        raise NotImplementedError

    def handle(self, request: Request, connection: Connection) -> None:
        self.wait(int(request.query.get("index", 0)), 60)
        with self.changed:
            found = self.resources().get(request.path, [])
            headers = (
                f"{self.INDEX}: {self.version}\r\nX-Consul-Results-Filtered-By-ACLs: {json.dumps(self.is_filtered)}\r\n"
            )
        connection.respond(404 if found is None else 200, found, headers)


class ConsulCatalog(Agent):
    OPTION = "consulCatalog"

    def resources(self) -> Json:
        found: Json = {"/v1/catalog/services": {site: self.tags(site) for site in self.sites}}
        for site in self.sites:
            service = {"ID": site, "Tags": self.tags(site), "Address": "127.0.0.1", "Port": APP.port}
            found[f"/v1/health/service/{site}"] = [{"Service": service}]
        return found


class Nomad(Agent):
    OPTION, INDEX = "nomad", "X-Nomad-Index"

    def resources(self) -> Json:
        services = [
            {"ID": site, "ServiceName": site, "Tags": self.tags(site), "Address": "127.0.0.1", "Port": APP.port}
            for site in self.sites
        ]
        return {"/v1/services": [{"Services": services}], **{f"/v1/service/{it['ID']}": [it] for it in services}}


class Ecs(Labeled):
    OPTION = "ecs"

    def options(self) -> Json:
        return {"accessKeyID": "id", "secretAccessKey": "key", "region": "eu-west-1", "refreshSeconds": 1}

    def handle(self, request: Request, connection: Connection) -> None:
        call = json.loads(request.body)
        if site := call.get("taskDefinition"):
            container = {
                "name": "app",
                "dockerLabels": self.labels(site),
                "portMappings": [{"containerPort": APP.port}],
            }
            connection.respond(200, {"taskDefinition": {"networkMode": "awsvpc", "containerDefinitions": [container]}})
        elif "tasks" in call:
            task = {
                "lastStatus": "RUNNING",
                "containers": [{"name": "app", "networkInterfaces": [{"privateIpv4Address": "127.0.0.1"}]}],
            }
            connection.respond(
                200, {"tasks": [{"taskArn": it, "taskDefinitionArn": it, "group": it, **task} for it in call["tasks"]]}
            )
        else:
            connection.respond(200, {"taskArns": self.sites})


class Kubernetes(Source):
    # The resource that describes a site, and the controller of the classes.
    ROUTES, CONTROLLER = "ingresses", ""

    def spec(self, site: str) -> Json:
        path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": site, "port": {"number": APP.port}}}}
        return {"ingressClassName": "nginx", "rules": [{"host": self.host(site), "http": {"paths": [path]}}]}

    def objects(self, resource: str, site: str) -> list[Json]:
        ports = [{"name": "http", "port": APP.port, "protocol": "TCP"}]
        endpoints = [{"addresses": ["127.0.0.1"], "conditions": {"ready": True, "serving": True}}]
        kinds: Json = {
            self.ROUTES: {"spec": self.spec(site)},
            "services": {"spec": {"type": "ClusterIP", "clusterIP": "127.0.0.1", "ports": ports}},
            "endpointslices": {"addressType": "IPv4", "endpoints": endpoints, "ports": ports},
        }
        metadata = {
            "name": site,
            "namespace": "shop",
            "resourceVersion": str(self.version),
            "labels": {"kubernetes.io/service-name": site},
            "annotations": {"networking.knative.dev/ingress.class": "traefik.ingress.networking.knative.dev"},
        }
        return [{"metadata": metadata, **kinds[resource]}] if resource in kinds else []

    def fixtures(self) -> dict[str, list[Json]]:
        gateway = {"gatewayClassName": "edge", "listeners": [{"name": "web", "port": WEB_PORT, "protocol": "HTTP"}]}
        return {
            "ingressclasses": [{"metadata": {"name": "nginx"}, "spec": {"controller": self.CONTROLLER}}],
            "gatewayclasses": [{"metadata": {"name": "edge"}, "spec": {"controllerName": self.CONTROLLER}}],
            "gateways": [{"metadata": {"name": "edge", "namespace": "shop"}, "spec": gateway}],
        }

    def events(self, resource: str, version: int, seconds: int) -> Iterator[Json]:
        if version > self.version:
            yield {"type": "ERROR", "object": {"code": 504, "message": "Too large resource version"}}
            return
        for added, deleted in self.changes(version, seconds):
            for kind, sites in [("ADDED", added), ("DELETED", deleted)]:
                yield from ({"type": kind, "object": it} for site in sites for it in self.objects(resource, site))
            yield {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": str(self.version)}}}

    def handle(self, request: Request, connection: Connection) -> None:
        resource, query = request.path.rpartition("/")[2], request.query
        with self.changed:
            items = self.fixtures().get(resource) or [it for site in self.sites for it in self.objects(resource, site)]
            page = {"metadata": {"resourceVersion": str(self.version)}, "items": items}
        if "watch" in query:
            connection.stream_events(self.events(resource, int(query["resourceVersion"]), int(query["timeoutSeconds"])))
        else:
            connection.respond(200, page)


class Ingress(Kubernetes):
    OPTION, NAME, CONTROLLER = "kubernetesIngress", "kubernetes", "traefik.io/ingress-controller"


class IngressNginx(Kubernetes):
    OPTION, CONTROLLER = "kubernetesIngressNGINX", "k8s.io/ingress-nginx"


class Crd(Kubernetes):
    OPTION, ROUTES = "kubernetesCRD", "ingressroutes"

    def spec(self, site: str) -> Json:
        return {"routes": [{"kind": "Rule", "match": self.rule(site), "services": [{"name": site, "port": APP.port}]}]}


class Gateway(Kubernetes):
    OPTION, ROUTES, CONTROLLER = "kubernetesGateway", "httproutes", "traefik.io/gateway-controller"

    def spec(self, site: str) -> Json:
        rules = [{"backendRefs": [{"name": site, "port": APP.port}]}]
        return {"parentRefs": [{"name": "edge"}], "hostnames": [self.host(site)], "rules": rules}


class Knative(Kubernetes):
    OPTION = "knative"

    def options(self) -> Json:
        return {"endpoint": self.url, "publicEntrypoints": ["web"]}

    def spec(self, site: str) -> Json:
        split = {"serviceNamespace": "shop", "serviceName": site, "servicePort": APP.port, "percent": 100}
        return {
            "rules": [
                {"hosts": [self.host(site)], "visibility": "ExternalIP", "http": {"paths": [{"splits": [split]}]}}
            ]
        }
