"""Real programs that hold a zone, with the interface of the mocks in `dns_providers.py`."""

import base64
import sys

from dns_providers import KEY, ZONE
from kit.harness import call, eventually, free_port
from kit.ports import listens
from kit.processes import shell, start_program

SOA = f"{ZONE}. 60 SOA ns.example.net. admin.example.net. 1 60 60 60 60\n{ZONE}. 60 NS ns.example.net.\n"
SECRET = base64.b64encode(KEY.encode() * 4).decode()


def write_zone(path, records):
    path.write_text(SOA + "".join(f"{name}. {ttl} {kind} {value}\n" for name, kind, value, ttl in records))


def transfer(port):
    lines = shell(f"kdig +noall +answer @127.0.0.1 -p {port} {ZONE} AXFR").splitlines()
    rows = [line.split(None, 4) for line in lines if line.strip()]
    return {(name[:-1], kind, value, int(ttl)) for name, ttl, _, kind, value in rows if kind not in ("SOA", "NS")}


class Server:
    environment, new_ttl = {}, 60


class Knot(Server):
    code = "rfc2136"

    def __init__(self, case, root, records):
        self.port = free_port()
        write_zone(root / f"{ZONE}.zone", records)
        (root / "knot.conf").write_text(f"""
server:
  rundir: {root}
  listen: 127.0.0.1@{self.port}
database:
  storage: {root}
key:
  - id: pontoon
    algorithm: hmac-sha256
    secret: {SECRET}
acl:
  - id: update
    key: pontoon
    action: update
  - id: transfer
    address: 127.0.0.1
    action: transfer
zone:
  - domain: {ZONE}
    storage: {root}
    acl: [update, transfer]
""")
        start_program(case, "knotd", "-c", root / "knot.conf")
        eventually(lambda: shell(f"kdig +short +tcp @127.0.0.1 -p {self.port} {ZONE} SOA 2>/dev/null || true"))
        self.variables = {
            "RFC2136_NAMESERVER": f"127.0.0.1:{self.port}",
            "RFC2136_TSIG_KEY": "pontoon",
            "RFC2136_TSIG_ALGORITHM": "hmac-sha256",
            "RFC2136_TSIG_SECRET": SECRET,
        }

    def records(self):
        return transfer(self.port)


class PowerDns(Server):
    code = "pdns"

    def __init__(self, case, root, records):
        self.port, api_port = free_port(), free_port()
        settings = f"""launch=gsqlite3 gsqlite3-database={root}/pdns.db local-address=127.0.0.1 local-port={self.port}
            socket-dir={root} api=yes api-key={KEY} webserver=yes webserver-port={api_port} security-poll-suffix="""
        (root / "pdns.conf").write_text("\n".join(settings.split()) + "\n")
        write_zone(root / "zone", records)
        shell(
            f"sqlite3 {root}/pdns.db < /usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql",
            f"pdnsutil --config-dir={root} load-zone {ZONE} {root}/zone 2>&1",
        )
        start_program(case, "pdns_server", f"--config-dir={root}", "--daemon=no", "--guardian=no")
        listens(api_port)
        self._api = f"127.0.0.1:{api_port}"
        self.variables = {"PDNS_API_URL": f"http://{self._api}", "PDNS_API_KEY": KEY}

    def records(self):
        zone = call(self._api, "GET", f"/api/v1/servers/localhost/zones/{ZONE}.", None, {"X-API-Key": KEY}).json
        sets = [it for it in zone["rrsets"] if it["type"] not in ("SOA", "NS")]
        return {(it["name"][:-1], it["type"], one["content"], it["ttl"]) for it in sets for one in it["records"]}


class Moto(Server):
    code = "route53"

    def __init__(self, case, _root, records):
        # Only this test has the library.
        import boto3

        port = free_port()
        start_program(case, sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", port)
        listens(port)
        self.environment = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}"}
        self.variables = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": KEY}
        login = {"aws_access_key_id": "id", "aws_secret_access_key": KEY, "region_name": "us-east-1"}
        self._client = boto3.client("route53", endpoint_url=self.environment["AWS_ENDPOINT_URL"], **login)
        self._zone = self._client.create_hosted_zone(Name=f"{ZONE}.", CallerReference="tests")["HostedZone"]["Id"]
        for key in {(name, kind, ttl) for name, kind, _, ttl in records}:
            values = [{"Value": value} for name, kind, value, ttl in records if (name, kind, ttl) == key]
            one = {"Name": f"{key[0]}.", "Type": key[1], "TTL": key[2], "ResourceRecords": values}
            batch = {"Changes": [{"Action": "CREATE", "ResourceRecordSet": one}]}
            self._client.change_resource_record_sets(HostedZoneId=self._zone, ChangeBatch=batch)

    def records(self):
        sets = self._client.list_resource_record_sets(HostedZoneId=self._zone)["ResourceRecordSets"]
        return {
            (it["Name"][:-1].replace("\\052", "*"), it["Type"], one["Value"], it["TTL"])
            for it in sets
            for one in it["ResourceRecords"]
            if it["Type"] not in ("SOA", "NS")
        }


class Program(Server):
    """A script for `exec`. Each record is a file, and the file `broken` makes the script fail."""

    code = "exec"

    def __init__(self, _case, root, records):
        self.directory, self.broken, self._log = root / "records", root / "broken", root / "calls"
        self.directory.mkdir()
        for name, kind, value, ttl in records:
            (self.directory / f"{name}. {kind} {value}").write_text(f"{value} {ttl}\n")
        (root / "program").write_text(f"""#!/bin/sh
cd {self.directory}
echo "$*" >> {self._log}
[ ! -e {self.broken} ] || ! grep -q "$1" {self.broken} || exit 3
case $1 in
    list) for file in "$2 $3 "*; do [ ! -e "$file" ] || cat "$file"; done ;;
    add) ttl=$(cat "$2 A "* 2>/dev/null | awk '{{ print $2; exit }}')
        echo "$4 ${{ttl:-60}}" > "../$$"; mv "../$$" "$2 $3 $4" ;;
    remove) rm "$2 $3 $4" ;;
esac
""")
        (root / "program").chmod(0o755)
        self.variables = {"EXEC_PATH": str(root / "program")}

    def records(self):
        found = set()
        for path in self.directory.iterdir():
            name, kind, value = path.name.split(" ", 2)
            try:
                found.add((name[:-1], kind, value, int(path.read_text().split()[-1])))
            except FileNotFoundError:
                continue
        return found

    def writes(self):
        return [line for line in self._log.read_text().splitlines() if not line.startswith("list")]
