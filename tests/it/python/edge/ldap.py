"""`plugin.ldap` against OpenLDAP's slapd, which here accepts an empty password as Active Directory does."""

import base64
import socket
import subprocess
import unittest

from kit.needs import needs
from open_streams import open_streams
from support import Case, eventually, free_port, listens, start_program

BASE = "ou=people,dc=test"
CONFIG = """
include /etc/ldap/schema/core.schema
modulepath /usr/lib/ldap
moduleload back_mdb
allow bind_anon_dn
TLSCertificateFile {root}/ldap.pem
TLSCertificateKeyFile {root}/ldap.key
database mdb
suffix "dc=test"
directory {root}/ldap
access to attrs=userPassword by * auth
access to dn.exact="cn=Cid Lee,{base}" by users read by * auth
access to * by dn.exact="cn=search,{base}" read by * auth
"""
PEOPLE = {"ann": "Smith", "bob": "Smith", "search": "Robot", r"o\,neil (x)": "Neil", "Cid Lee": "Lee", "Dee": "D"}
PEOPLE["eve"] = "Leaver"


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def basic(name, password="pass:word"):
    return {"Authorization": "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()}


@needs("slapd, openssl")
class Directory(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        root, cls.ports = cls.root, [free_port(), free_port()]
        (root / "ldap").mkdir()
        (root / "slapd.conf").write_text(CONFIG.format(root=root, base=BASE))
        names = ["-subj", "/CN=ldap", "-addext", "subjectAltName=DNS:localhost,IP:::1"]
        names += ["-addext", "basicConstraints=CA:FALSE"]
        files = ["-keyout", root / "ldap.key", "-out", root / "ldap.pem"]
        subprocess.run(["openssl", "req", "-x509", "-nodes", *names, *files], check=True, capture_output=True)
        entries = [
            "dn: dc=test\nobjectClass: dcObject\nobjectClass: organization\no: test\ndc: test\n",
            f"dn: {BASE}\nobjectClass: organizationalUnit\nou: people\n",
            *(
                f"dn: cn={cn},{BASE}\nobjectClass: person\nsn: {sn}\nuserPassword: pass:word\n"
                for cn, sn in PEOPLE.items()
            ),
        ]
        subprocess.run(["slapadd", "-f", root / "slapd.conf"], input="\n".join(entries), text=True, check=True)
        cls.start_slapd()

    @classmethod
    def start_slapd(cls):
        urls = "ldap://127.0.0.1:{}/ ldaps://127.0.0.1:{}/".format(*cls.ports)
        urls += " ldap://[::1]:{}/ ldaps://[::1]:{}/".format(*cls.ports) if has_ipv6() else ""
        cls.slapd = start_program(cls, "slapd", "-d", "0", "-f", cls.root / "slapd.conf", "-h", urls)
        listens(cls.ports[1])

    def guard(self, **options):
        own = {"url": f"ldap://localhost:{self.ports[0]}", "baseDN": BASE, "cacheDuration": 0}
        return self.route({"plugin": {"ldap": {**own, **options}}})[0]

    def login(self, name, password="pass:word"):
        return self.get(headers={**basic(name, password), "Username": "root"})

    def test_a_bind_needs_the_users_own_password(self):
        self.guard(forwardUsername=True, wwwAuthenticateHeader=True, wwwAuthenticateHeaderRealm='The "wiki"')
        seen = self.login("o,neil (x)").json["headers"]
        self.assertEqual((seen["username"], seen.get("authorization")), ("o,neil (x)", None))
        wrong = [("ann", ""), ("ann", "other"), ("nobody", "x"), ("", ""), (f"ann,{BASE}", "pass:word")]
        self.assertEqual([self.login(*pair).status for pair in wrong], [401] * 5)
        self.assertEqual(self.get().headers["WWW-Authenticate"], r'Basic realm="The \"wiki\"", charset="UTF-8"')

    def test_a_search_must_find_exactly_one_entry_whoever_used_the_connection_before(self):
        searcher = {"bindDN": f"cn=search,{BASE}", "bindPassword": "pass:word", "connPool": {"size": 1}}
        self.guard(searchFilter="(|(cn=%s)(sn=%s))", **searcher)
        names = ["ann", "bob", "Neil", "o,neil (x)", "Smith", "an*", "ann)(cn=ann", "nobody"]
        self.assertEqual([self.login(name).status for name in names], [200] * 4 + [401] * 4)
        self.assertEqual(self.login("ann", "").status, 401)
        self.guard(searchFilter="(cn=%s)", **{**searcher, "bindPassword": "other"})
        self.assertEqual(self.login("ann").status, 503)
        self.problem("bindPassword", lambda: self.login("ann"))

    def test_an_account_has_one_name_however_it_is_typed(self):
        # Cid can read her own entry, and Dee cannot.
        spellings = {"Cid Lee": ["cid lee", "CID  LEE", "\uff43id Lee"], "Dee": ["dee", "\uff24EE", "\u24d3ee"]}
        for options in [{}, {"searchFilter": "(cn=%s)", "bindDN": f"cn=search,{BASE}", "bindPassword": "pass:word"}]:
            self.guard(forwardUsername=True, **options)
            for stored, names in spellings.items():
                self.assertEqual({self.login(name).json["headers"]["username"] for name in names}, {stored})

    def test_a_changed_password_ends_streams_and_a_restart_of_the_server_does_not(self):
        self.guard(keepStreams=True)
        kept = open_streams(self, basic("eve"))
        self.guard()
        ann, eve = open_streams(self, basic("ann")), open_streams(self, basic("eve"))
        self.slapd.kill()
        self.slapd.wait()
        with socket.create_server(("127.0.0.1", self.ports[0])) as broken:
            broken.settimeout(30)
            for _ in range(4):
                broken.accept()[0].close()
        change = f"dn: cn=eve,{BASE}\nchangetype: modify\nreplace: userPassword\nuserPassword: other\n"
        subprocess.run(["slapd", "-T", "modify", "-f", self.root / "slapd.conf"], input=change, text=True, check=True)
        self.start_slapd()
        eventually(lambda: eve() == [False, False])
        self.assertEqual(ann() + kept(), [True] * 4)

    def test_tls_verifies_the_server(self):
        authority = str(self.root / "ldap.pem")
        hosts = ["localhost", "[::1]"] if has_ipv6() else ["localhost"]
        self.guard(url=f"ldaps://[::ffff:127.0.0.1]:{self.ports[1]}", certificateAuthority=authority)
        self.assertEqual(self.login("ann").status, 503, "the certificate lacks this address")
        for secure in [
            *({"url": f"ldap://{host}:{self.ports[0]}", "startTLS": True} for host in hosts),
            *({"url": f"ldaps://{host}:{self.ports[1]}"} for host in hosts),
        ]:
            for trust, status in [
                ({}, 503),
                ({"certificateAuthority": authority}, 200),
                ({"insecureSkipVerify": True}, 200),
            ]:
                self.guard(**secure, **trust)
                self.assertEqual(self.login("ann").status, status, (secure, trust))

    def test_a_server_that_is_down_is_503_until_it_returns(self):
        self.guard()
        self.assertEqual(self.login("ann").status, 200)
        self.slapd.kill()
        self.slapd.wait()
        self.assertEqual(self.login("ann").status, 503)
        self.start_slapd()
        self.assertEqual(self.login("ann").status, 200)


if __name__ == "__main__":
    unittest.main()
