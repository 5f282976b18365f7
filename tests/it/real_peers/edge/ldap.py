"""`plugin.ldap` against OpenLDAP's slapd, which here accepts an empty password as Active Directory does."""

import base64
import subprocess
import unittest

from support import Case, free_port, listens, start_program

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
access to * by dn.exact="cn=search,{base}" read by * auth
"""
PEOPLE = {"ann": "Smith", "bob": "Smith", "search": "Robot", r"o\,neil (x)": "Neil"}


class Directory(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        root, cls.ports = cls.root, [free_port(), free_port()]
        (root / "ldap").mkdir()
        (root / "slapd.conf").write_text(CONFIG.format(root=root, base=BASE))
        names = ["-subj", "/CN=ldap", "-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE"]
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
        cls.slapd = start_program(cls, "slapd", "-d", "0", "-f", cls.root / "slapd.conf", "-h", urls)
        listens(cls.ports[1])

    def guard(self, **options):
        own = {"url": f"ldap://localhost:{self.ports[0]}", "baseDN": BASE, "cacheDuration": 0}
        return self.route({"plugin": {"ldap": {**own, **options}}})[0]

    def login(self, name, password="pass:word"):
        credentials = base64.b64encode(f"{name}:{password}".encode()).decode()
        return self.get(headers={"Authorization": f"Basic {credentials}", "Username": "root"})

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

    def test_tls_verifies_the_server(self):
        authority = str(self.root / "ldap.pem")
        for secure in [{"startTLS": True}, {"url": f"ldaps://localhost:{self.ports[1]}"}]:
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
