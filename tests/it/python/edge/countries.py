"""Countries and autonomous systems, from files that another library writes."""

import gzip
import shutil
import tarfile
import tempfile
import unittest
from pathlib import Path

from kit.needs import needs
from mmdb_writer import MMDBWriter
from netaddr import IPSet
from support import APP, ENTRY_POINTS, Case, declare, eventually

DE, FR, UNKNOWN, PRIVATE = "203.0.113.9", "2001:db8::9", "192.0.2.1", "10.0.0.1"


def database(path, records):
    writer = MMDBWriter(ip_version=6, ipv4_compatible=True, database_type="Test")
    for network, record in records.items():
        writer.insert_network(IPSet([network]), record)
    writer.to_db_file(str(path))
    return str(path)


def countries(path, first="DE"):
    return database(
        path,
        {
            "203.0.113.0/24": {"country": {"iso_code": first}},
            "2001:db8::/32": {"registered_country": {"iso_code": "FR"}},
        },
    )


class Installed(Case):
    PEERS = 3
    STARTUP = {
        "entryPoints": ENTRY_POINTS,
        "accessLog": {"format": "json"},
        "experimental": declare(local="nscuro/traefik-plugin-geoblock", web="PascalMinder/geoblock"),
    }

    def verdicts(self, middleware):
        self.route(middleware)
        return [self.get("/", client, peer=2).status for client in (DE, FR, UNKNOWN, PRIVATE)]

    def test_a_geoblock_without_enabled_warns(self):
        (name,) = self.route({"plugin": {"local": {"allowedCountries": ["DE"]}}})
        self.assertIn("all requests pass", self.errors("middlewares", name))

    @needs("a peer without problems", stage="it", alone=True)
    def test_guards_fail_closed_until_a_database_reaches_all_peers(self):
        rules = ['SecRule REMOTE_ADDR "@geoLookup" "id:1,phase:1,deny,chain"', 'SecRule GEO:COUNTRY_CODE "@streq FR"']
        firewall = {"plugin": {"coraza": {"crsEnabled": False, "mode": "block", "directives": rules}}}
        local = {
            "plugin": {
                "local": {
                    "enabled": True,
                    "allowedCountries": ["DE", "FR"],
                    "blockedIPBlocks": ["2001:db8::/64"],
                    "allowPrivate": True,
                }
            }
        }
        routers = {
            "de": {"rule": "Country(`de`)", "service": "de", "priority": 99, "entryPoints": ["web"]},
            "all": {"rule": "PathPrefix(`/`)", "service": "s", "entryPoints": ["web"]},
        }
        by_rule = {"routers": routers, "services": {"de": {"respond": {"status": 202}}, "s": APP}}
        self.write(by_rule)
        self.assertEqual(self.get("/", DE).status, 500)
        for guard in [local, firewall, {"geoIP": {"denyCountries": ["FR"]}}]:
            self.assertEqual(self.verdicts(guard)[0], 503, guard)
        self.problem("pontoon geoip install")

        self.fails("not a MaxMind DB file", "geoip", "install", __file__)
        self.fails(
            "neither a country code", "geoip", "install", database(self.root / "other", {"1.0.0.0/8": {"a": "b"}})
        )
        self.peers[2].kill()
        with tarfile.open(self.root / "countries.tar.gz", "w:gz") as archive:
            archive.add(countries(self.root / "c.mmdb"), "Test_2026/Test.mmdb")
        self.leader()
        self.assertIn("active", self.command("geoip", "install", str(self.root / "countries.tar.gz")))
        self.command(
            "geoip",
            "install",
            database(self.root / "asn", {"203.0.113.0/24": {"autonomous_system_number": 64496}}),
            peer=1,
        )
        self.start(self.peers[2])
        eventually(lambda: self.command("geoip", "lookup", DE, peer=2) == "country: DE\nasn: 64496")
        self.everywhere(403, "/", FR)

        for guard, expected in [
            (firewall, [200, 403, 200, 200]),
            (local, [200, 403, 403, 200]),
            ({"plugin": {"web": {"countries": ["FR"], "api": "http://127.0.0.1:1/{ip}"}}}, [403, 200, 403, 403]),
            ({"geoIP": {"allowCountries": ["de"]}}, [200, 403, 403, 403]),
            ({"geoIP": {"allowCountries": ["DE"], "allowPrivate": True, "exempt": [FR]}}, [200, 200, 403, 200]),
            ({"geoIP": {"denyASNs": [64496], "rejectStatusCode": 451}}, [451, 200, 200, 200]),
            ({"geoIP": {"denyCountries": ["FR"], "allowUnknown": False}}, [200, 403, 403, 403]),
        ]:
            self.assertEqual(self.verdicts(guard), expected, guard)
        self.route({"geoIP": {"countryHeader": "X-Country", "asnHeader": "X-Asn"}})
        seen = [self.get("/", client, {"X-Country": "US"}).json["headers"] for client in ("::ffff:" + DE, UNKNOWN)]
        self.assertEqual([(it.get("x-country"), it.get("x-asn")) for it in seen], [("DE", "64496"), (None, None)])
        eventually(lambda: '"ClientASN":64496' in self.peers[0].log() and '"ClientCountry":"DE"' in self.peers[0].log())
        self.write(by_rule)
        self.assertEqual(
            [self.get("/", DE).status, self.get("/", FR).status, self.get("/", DE, source="127.0.0.9").status],
            [202, 200, 200],
        )


class Restored(Case):
    PEERS = 3

    def test_a_backup_brings_its_database_into_a_new_cluster(self):
        backup = str(self.root / "backup")
        packed = self.root / "countries.mmdb.gz"
        content = gzip.compress(Path(countries(self.root / "countries.mmdb")).read_bytes())
        packed.write_bytes(content[:-10])
        eventually(lambda: self.api("GET", "cluster").json["level"] >= 5)
        self.fails("corrupt", "geoip", "install", str(packed))
        packed.write_bytes(content)
        self.command("geoip", "install", str(packed))
        self.command("cluster", "backup", backup, peer=1)
        for peer in self.peers:
            peer.kill()
            shutil.rmtree(peer.home / "data")
        self.start(*self.peers)
        self.route({"geoIP": {"denyCountries": ["DE"]}})
        self.everywhere(503, "/", FR)
        self.assertIn("installed files: 1", self.command("cluster", "restore", backup))
        self.everywhere(200, "/", FR)
        self.everywhere(403, "/", DE)


class Local(Case):
    @classmethod
    def setUpClass(cls):
        cls.file = Path(cls.enterClassContext(tempfile.TemporaryDirectory())) / "countries.mmdb"
        cls.STARTUP = {"entryPoints": ENTRY_POINTS, "geoIP": {"databases": [countries(cls.file)]}}
        super().setUpClass()

    def test_a_changed_file_is_read_again_and_a_broken_one_is_reported(self):
        self.route({"geoIP": {"allowCountries": ["DE"]}})
        self.assertEqual(self.get("/", DE).status, 200)
        self.file.write_bytes(self.file.read_bytes()[:50])
        self.problem("cannot be loaded")
        self.assertEqual(self.get("/", DE).status, 200)
        countries(self.file, "US")
        self.everywhere(403, "/", DE)
        self.file.write_bytes(gzip.compress(Path(countries(self.root / "plain")).read_bytes()))
        self.everywhere(200, "/", DE)
        self.fails("geoIP.databases", "geoip", "install", str(self.file))


if __name__ == "__main__":
    unittest.main()
