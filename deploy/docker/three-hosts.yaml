# One peer of three, each on a Docker host of its own, with certificates from Let's Encrypt. The file is the same on all
# hosts. It needs `.env` and `cluster.secret` beside it: see docs/guides/DOCKER-HOSTS.md.
name: pontoon

services:
  pontoon:
    image: ${PONTOON_IMAGE:-pontoon}
    container_name: pontoon
    restart: unless-stopped
    stop_grace_period: 60s  # Docker's 10 s would kill a peer that is still draining
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    group_add: ["${DOCKER_GID:?set it in .env to the group id of /var/run/docker.sock}"]
    networks: [proxy]
    # Only the peers need 7300, which uses mutual TLS. Published ports bypass firewalls such as ufw.
    ports: ["80:80", "443:443", "7300:7300"]
    volumes: ["data:/data", "/var/run/docker.sock:/var/run/docker.sock:ro"]
    secrets: [cluster]
    command:
      - --log.level=INFO
      - --entryPoints.web.address=:80
      - --entryPoints.web.http.aliasHeadersStrategy=keep  # `delete` if a server reads X_User as X-User, as PHP does
      - --entryPoints.web.http.redirections.entryPoint.to=websecure
      - --entryPoints.web.http.redirections.entryPoint.priority=1
      - --entryPoints.websecure.address=:443
      - --entryPoints.websecure.asDefault=true
      - --entryPoints.websecure.http.aliasHeadersStrategy=keep
      - --entryPoints.websecure.http.tls.certResolver=letsencrypt
      - --certificatesResolvers.letsencrypt.acme.email=${ACME_EMAIL:?set it in .env to your email address}
      - --certificatesResolvers.letsencrypt.acme.caServer=${ACME_CA_SERVER:-https://acme-v02.api.letsencrypt.org/directory}
      - --certificatesResolvers.letsencrypt.acme.keyType=EC256
      - --certificatesResolvers.letsencrypt.acme.tlsChallenge=true
      - --providers.docker.runsOn=eachPeer
      - --providers.docker.localFirst=true
      - --providers.docker.exposedByDefault=false
      - --providers.docker.network=proxy
      - --providers.docker.successorTimeout=15s  # requests wait while a site's only container is recreated
      - --cluster.name=${PEER:?set it in .env to edge-1, edge-2 or edge-3}
      - --cluster.address=:7300
      - --cluster.dataDir=/data
      - --cluster.secretFile=/run/secrets/cluster
      # A peer advertises its own entry: the address of its host, not that of the container.
      - --cluster.initialPeers.edge-1=${EDGE_1:?set it in .env to the address of that host}:7300
      - --cluster.initialPeers.edge-2=${EDGE_2:?set it in .env to the address of that host}:7300
      - --cluster.initialPeers.edge-3=${EDGE_3:?set it in .env to the address of that host}:7300

networks:
  proxy:
    name: proxy  # the sites join it

volumes:
  data:

secrets:
  cluster:
    file: ./cluster.secret
