"""Real WordPress and MediaWiki behind three peers, with the recipes that docs/guides/CACHE.md has.

On Debian 12:

    apt-get install --no-install-recommends wordpress wordpress-theme-twentytwentythree mediawiki \
        php-cli php-curl php-mysql php-sqlite3 mariadb-server-core mariadb-client-core python3-yaml
    PONTOON=$PWD/target/debug/pontoon python3 -B tests/sites/test_cms.py
"""

import getpass
import json
import re
import subprocess
import sys
import unittest
from pathlib import Path
from urllib.parse import urlencode

import yaml

sys.path[:0] = [str(Path(__file__).parents[1] / path) for path in (".", "it/python/edge")]

from support import Case, eventually, free_port, listens, start_program  # noqa: E402

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/CACHE.md"
PASSWORD = "correct-horse-battery-9"
PHP = ["php", "-d", "sendmail_path=/bin/true", "-d", "opcache.enable_cli=1"]


def recipe(heading, language):
    return re.search(rf"### {heading}\n.*?```{language}\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]


def run(*command):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


class Visitor:
    """A browser that has analytics cookies of its own."""

    def __init__(self, site, number):
        self.site, self.peer = site, number % site.PEERS
        self.cookies = {"_ga": f"GA1.1.{number}", "_ga_X1": f"GS1.{number}", "_fbp": f"fb.1.{number}"}

    def open(self, target, form=None):
        headers = {"Host": self.site.host, "Cookie": "; ".join(map("=".join, self.cookies.items()))}
        post = {}
        if form:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            post = {"method": "POST", "body": urlencode(form)}
        response = self.site.get(target, peer=self.peer, headers=headers, source="127.0.0.9", **post)
        self.cookies.update(line.split(";")[0].split("=", 1) for line in response.headers.get_all("Set-Cookie", []))
        return response


class Site(Case):
    PEERS = 3

    def setUp(self):
        self.host = self.peers[0].web
        self.visitors = [Visitor(self, number) for number in range(20)]

    def publish(self, directory, *environment):
        port = free_port()
        start_program(self, "env", *environment, *PHP, "-S", f"127.0.0.1:{port}", "-t", directory)
        listens(port)
        document = yaml.safe_load(recipe(type(self).__name__, "yaml").replace("10.0.0.5", "127.0.0.1"))
        service = {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{port}"}]}}
        self.route(*document["http"]["middlewares"].values(), service=service)

    def assert_hits(self, target, text):
        """Once a client without cookies has filled each peer, every visitor gets a hit."""

        def is_stored(peer):
            response = self.get(target, peer=peer, headers={"Host": self.host})
            return response.headers["X-Cache-Status"] == "HIT" and text in response.body

        eventually(lambda: all(map(is_stored, range(self.PEERS))))
        for number, visitor in enumerate(self.visitors):
            response = visitor.open(f"{target}{'&' if '?' in target else '?'}fbclid={number}&utm_source=mail")
            self.assertEqual((response.status, response.headers["X-Cache-Status"]), (200, "HIT"))
            self.assertIn(text, response.body)

    def assert_private(self, target, users):
        """`users` maps a marker to the only visitor who may see it, whoever comes first."""
        everybody = [*users.values(), *self.visitors[:3]]
        for order in [everybody, everybody[::-1]]:
            self.command("cache", "purge", "--all")
            for visitor in order * 2:
                body = visitor.open(target).body
                self.assertEqual([name for name in users if name in body], [n for n in users if users[n] is visitor])


class WordPress(Site):
    def install(self):
        site, socket = self.root / "wordpress", self.root / "mysql.sock"
        options = ["--no-defaults", f"--datadir={self.root}/mysql", "--innodb-log-file-size=8M"]
        (self.root / "mysql/wordpress").mkdir(parents=True)
        access = [f"--user={getpass.getuser()}", f"--socket={socket}", "--skip-networking", "--skip-grant-tables"]
        start_program(self, "/usr/sbin/mariadbd", *options, *access)
        run("cp", "--recursive", "--dereference", "/usr/share/wordpress", site)
        (site / "wp-config.php").write_text(f"""<?php
            const DB_NAME = 'wordpress', DB_USER = 'root', DB_PASSWORD = '', DB_HOST = 'localhost:{socket}';
            const WP_HOME = 'http://{self.host}', WP_SITEURL = WP_HOME;
            const WP_HTTP_BLOCK_EXTERNAL = true, DISABLE_WP_CRON = true;
            $table_prefix = 'wp_';
            require_once ABSPATH . 'wp-settings.php';""")
        eventually(socket.exists)
        script = f"""const WP_INSTALLING = true;
            require '{site}/wp-load.php';
            require ABSPATH . 'wp-admin/includes/upgrade.php';
            wp_install('Blog', 'owner', 'owner@example.com', false, '', '{PASSWORD}');
            foreach (['annika', 'boris'] as $name) wp_create_user($name, '{PASSWORD}', "$name@example.com");
            wp_insert_post(['import_id' => 50, 'post_content' => 'the-secret', 'post_status' => 'publish',
                'post_password' => 'open']);"""
        run(*PHP, "-r", script)
        self.publish(site)

    def test_visitors_get_hits_and_users_their_own_pages(self):
        self.install()
        self.assert_hits("/", b"Hello world!")
        self.assert_hits("/?p=1", b"Hello world!")
        users = {name: Visitor(self, 30) for name in [b"annika", b"boris"]}
        for name, user in users.items():
            user.open("/wp-login.php")
            self.assertEqual(user.open("/wp-login.php", {"log": name, "pwd": PASSWORD, "testcookie": 1}).status, 302)
        self.assert_private("/?p=1", users)
        reader = Visitor(self, 31)
        reader.open("/wp-login.php?action=postpass", {"post_password": "open"})
        self.assert_private("/?p=50", {b"the-secret": reader})


class MediaWiki(Site):
    HOME = Path("/usr/share/mediawiki")

    def install(self):
        settings = self.root / "LocalSettings.php"
        environment = f"MW_CONFIG_FILE={settings}"
        options = ["--dbtype=sqlite", f"--dbpath={self.root}/db", f"--confpath={self.root}", "--scriptpath="]
        options += [f"--server=http://{self.host}", f"--pass={PASSWORD}", "--skins=Vector"]
        run("env", environment, *PHP, self.HOME / "maintenance/install.php", *options, "Wiki", "Annika")
        # Only one peer gets the wiki's purges.
        own = re.sub(r"(CdnServers = ).*", rf"\1['{self.host}'];", recipe("MediaWiki", "php"))
        own = own.replace("wiki.example.com", self.host)
        local = f"$wgPingback = false; $wgCacheDirectory = '{self.root}/cache';"
        settings.write_text(settings.read_text() + own + local)
        run("env", environment, *PHP, self.HOME / "maintenance/createAndPromote.php", "Boris", PASSWORD)
        self.publish(self.HOME, environment)

    def action(self, user, kind, parameter, **form):
        tokens = json.loads(user.open(f"/api.php?action=query&meta=tokens&type={kind}&format=json").body)
        form[parameter] = tokens["query"]["tokens"][f"{kind}token"]
        result = json.loads(user.open("/api.php?format=json", form).body)
        self.assertEqual(result.get(form["action"], {}).get("result"), "Success", result)

    def test_visitors_get_hits_an_edit_purges_and_users_get_their_own_pages(self):
        self.install()
        page = "/index.php/Main_Page"
        self.assert_hits(page, b"MediaWiki has been installed")
        users = {name: Visitor(self, 30) for name in [b"Annika", b"Boris"]}
        for name, user in users.items():
            self.action(user, "login", "lgtoken", action="login", lgname=name, lgpassword=PASSWORD)
        self.assert_private(page, users)
        self.assertEqual(self.get(page, method="PURGE", headers={"Host": self.host}, source="127.0.0.9").status, 403)
        for text in [b"first-edit", b"second-edit"]:
            # The old page must outlast the wait for the new one.
            for visitor in self.visitors[:3]:
                self.assertRegex(visitor.open(page).headers["Cache-Status"], r"hit; ttl=\d{3}")
            self.action(users[b"Annika"], "csrf", "token", action="edit", title="Main Page", text=text)
            self.assert_hits(page, text)


if __name__ == "__main__":
    unittest.main()
