"""Three machines in namespaces, each with a real sshd, and systemd or Docker. Nothing leaves their bridge."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kit import ca, namespaces
from kit.processes import kill, shell, spawn
from kit.waits import eventually
from released import ROOT

PROXY = Path(os.environ["PONTOON"]).resolve()
HARNESS = Path(os.environ.get("PONTOON_JEPSEN") or PROXY.with_name("pontoon-jepsen")).resolve()
LAB, NETWORK, PATIENCE_SECONDS = Path("/run/lab"), "10.0.0", 180
ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "container": "test"}
PIPES = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
# The machine's changes go to overlays, and it sees none of this host's units, devices or kernel settings as writable.
BOOT = """
    hostname $NAME
    for path in etc usr var; do
        mkdir -p $LAYERS/$path $LAYERS/$path.work
        mount -t overlay -o lowerdir=/$path,upperdir=$LAYERS/$path,workdir=$LAYERS/$path.work overlay /$path
    done
    mkdir -p /mnt /etc/systemd/system; mount --rbind /run/lab/shared /mnt
    for path in /run /root /home /tmp /etc/systemd/system /usr/lib/systemd/system /usr/lib/systemd/system-gen*; do
        mount -t tmpfs -o mode=755 tmpfs $path
    done
    chmod 1777 /tmp; mkdir /run/dev /run/sshd /root/.ssh; mount -t tmpfs -o mode=755 tmpfs /run/dev
    cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /run/dev; mount --move /run/dev /dev
    ln -s /proc/self/fd /dev/fd; mkdir /dev/shm /dev/pts; touch /dev/console
    mount -t devpts -o newinstance devpts /dev/pts; ln -s pts/ptmx /dev/ptmx
    cp /mnt/key.pub /root/.ssh/authorized_keys; usermod -p '*' root
    echo $NAME >/etc/hostname; echo "127.0.0.1 localhost $NAME" >/etc/hosts; echo nameserver 127.0.0.1 >/etc/resolv.conf
    echo booted; exec >/run/init.log 2>&1"""
SSHD = "/usr/sbin/sshd -D -e -f /dev/null -h /mnt/key -o PasswordAuthentication=no"
SYSTEMD = f"""
    mount -o bind,ro /proc/sys /proc/sys; mount -t sysfs -o ro sysfs /sys; mount -t cgroup2 cgroup2 /sys/fs/cgroup
    cd /usr/lib/systemd/system
    for unit in sysinit basic shutdown network-online multi-user; do echo '[Unit]' >$unit.target; done
    printf '[Unit]\\nWants=ssh.service\\n' >default.target
    printf '[Service]\\nExecStart={SSHD}\\n' >ssh.service
    mkdir -p /etc/systemd/system/service.d
    printf '[Service]\\nStandardOutput=append:/run/services.log\\n' >/etc/systemd/system/service.d/log.conf
    exec /usr/lib/systemd/systemd --log-target=console --show-status=no"""
DOCKER = f"""
    mkdir -p /etc/docker /var/lib/docker; mount -t tmpfs tmpfs /var/lib/docker; groupadd -f docker
    echo '{{"storage-driver": "vfs"}}' >/etc/docker/daemon.json
    dockerd &
    {SSHD} &
    wait"""
# What the package does, without the minutes that packing an unoptimized binary takes.
UNPACKED = """
    ln -s /mnt/pontoon /usr/local/bin/pontoon; cp /mnt/deploy/systemd/pontoon.service /etc/systemd/system
    mkdir -p /etc/pontoon/dynamic; cp /mnt/deploy/package.d/pontoon.yml /etc/pontoon
    sh /mnt/deploy/package.d/postinst configure"""
# The cluster answers for `shop.example`. The other names have plain A records.
UNBOUND = """server:
    username: ""
    chroot: ""
    pidfile: ""
    use-syslog: no
    module-config: iterator
    local-zone: shop.example. transparent
    local-zone: . refuse
"""
# In the output of `ps`: a stopped process, a fault, a session, or a command of one.
LEFTOVER = r"^T|pontoon-jepsen|sshd: (root|admin)|^[^Z]\S* +(sh$|sleep|timeout)"
PLAIN_NAMES = ["blog.example", "wiki.example", "local.example"]


class Machine:
    def __init__(self, number, init, control_groups):
        self.name, self.address = f"edge-{number}", f"{NETWORK}.{number}"
        options, enter = "--net --mount --uts --ipc --pid --fork --kill-child --mount-proc", ""
        if init == SYSTEMD:
            group = control_groups / self.name
            group.mkdir()
            options, enter = f"{options} --cgroup", f"echo $$ >{group}/cgroup.procs;"
        command = ["sh", "-ec", f'{enter} exec unshare {options} sh -ec "$0"', BOOT + init]
        environment = ENVIRONMENT | {"NAME": self.name, "LAYERS": str(LAB / self.name)}
        self.parent = subprocess.Popen(command, env=environment, **PIPES)
        with self.parent.stdout as output:
            said = output.readline()
        assert said == b"booted\n", f"{self.name}: {said}"
        self.init = int(shell(f"pgrep -P {self.parent.pid}"))
        namespaces.plug("lab", f"lab{number}", f"/proc/{self.init}/ns/net", self.address)
        eventually(lambda: ":22 " in self.attempt("ss -Htln").stdout, PATIENCE_SECONDS)

    def attempt(self, script):
        command = ["nsenter", f"--target={self.init}", "-n", "-m", "-u", "-i", "-p", "sh", "-ec", f"cd; {script}"]
        return subprocess.run(command, env=ENVIRONMENT, text=True, timeout=600, check=False, **PIPES)

    def run(self, script):
        result = self.attempt(script)
        assert result.returncode == 0, f"{self.name}: {script}\n{result.stdout}\n{self.logs()}"
        return result.stdout

    def succeeds(self, script):
        return self.attempt(script).returncode == 0

    def logs(self):
        return self.attempt("tail -n 20 /dev/console /run/init.log /run/services.log").stdout

    def write(self, path, text):
        self.run(f"mkdir -p {Path(path).parent}; printf %s {shlex.quote(text)} >{path}")

    def leftovers(self):
        """The processes, files and firewall rules of the harness."""
        processes = self.run("ps -eo stat,args").splitlines()
        found = [it for it in processes if re.search(LEFTOVER, it)]
        return found + re.findall(r"\S*jepsen\S*", self.run("nft list ruleset; ls /run"))

    def power_off(self):
        # The control groups of containers would outlive the test.
        self.attempt("[ ! -S /run/docker.sock ] || docker ps -aq | xargs -r docker rm -f")
        os.kill(self.init, signal.SIGKILL)
        self.parent.wait()


class Lab:
    """This process is the operator's computer, and must be the first of its own namespaces."""

    def __init__(self, test, init=SYSTEMD):
        assert os.getpid() == 1, "call namespaces.isolate() first"
        namespaces.enter_new()
        shell("mount -t tmpfs tmpfs /run")
        self.directory = Path(test.enterContext(tempfile.TemporaryDirectory()))
        self.shared, self.harness, self.environment = LAB / "shared", HARNESS, dict(ENVIRONMENT)
        shutil.copytree(ROOT / "deploy", self.shared / "deploy", symlinks=True)
        shell(f"touch {self.shared}/pontoon; mount --bind -o ro {shlex.quote(str(PROXY))} {self.shared}/pontoon")
        shell(f"ssh-keygen -q -t ed25519 -N '' -f {self.shared}/key")
        names = ",".join(f"DNS:{name}" for name in ["shop.example", *PLAIN_NAMES])
        ca.self_signed(self.shared / "site.pem", self.shared / "site.key", names)
        self.environment["SSL_CERT_FILE"] = str(self.shared / "site.pem")
        namespaces.add_bridge("lab", f"{NETWORK}.100")
        hierarchy = shell("findmnt -n -t cgroup2 -o TARGET").split()[0]
        own = re.search(r"(?m)^0::/(.*)", Path("/proc/self/cgroup").read_text())[1]
        control_groups = Path(tempfile.mkdtemp(prefix="pontoon-test-", dir=Path(hierarchy, own)))
        remove = ["find", control_groups, "-depth", "-type", "d", "-delete"]
        test.addCleanup(eventually, lambda: subprocess.run(remove, capture_output=True, check=False).returncode == 0)
        self.machines = []
        for number in (1, 2, 3):
            self.machines.append(Machine(number, init, control_groups))
            test.addCleanup(self.machines[-1].power_off)
        test.addCleanup(kill, self._configure_operator())

    def _configure_operator(self):
        """Returns its resolver."""
        (LAB / "known_hosts").write_text(f"* {(self.shared / 'key.pub').read_text()}")
        ssh = f"IdentityFile {self.shared}/key\nIdentitiesOnly yes\nUserKnownHostsFile {LAB}/known_hosts\n"
        for path, text in [("/etc/ssh/ssh_config", ssh), ("/etc/resolv.conf", "nameserver 127.0.0.1\n")]:
            (LAB / Path(path).name).write_text(text)
            shell(f"mount --bind {LAB / Path(path).name} {path}")
        zones = "".join(f"    local-zone: {name}. static\n" for name in PLAIN_NAMES)
        records = "".join(f'    local-data: "{name}. A {it.address}"\n' for name in PLAIN_NAMES for it in self.machines)
        stubs = "".join(f"    stub-addr: {it.address}\n" for it in self.machines)
        (LAB / "unbound.conf").write_text(f"{UNBOUND}{zones}{records}stub-zone:\n    name: shop.example\n{stubs}")
        return spawn(["unbound", "-d", "-c", LAB / "unbound.conf"], LAB / "unbound.log", environment=ENVIRONMENT)

    def on_each(self, script):
        with ThreadPoolExecutor() as pool:
            return list(pool.map(lambda machine: machine.run(script), self.machines))

    def create_cluster(self, install=UNPACKED):
        """As in the tutorial, with the DNS responder, and a web server on each machine."""
        first, *others = self.machines
        self.on_each(f"{install}\nmkdir /run/www; echo site >/run/www/index.html")
        self.on_each("systemd-run busybox httpd -f -p 3000 -h /run/www")
        invitations = re.findall(r"pontoon join \S+", first.run(f"pontoon cluster init --advertise {first.address}"))
        added = f"  publicAddresses: [{first.address}]\\n  dns: {{zone: shop.example}}"
        first.run(f"sed -i 's/^cluster:.*/&\\n{added}/' /etc/pontoon/pontoon.yml; systemctl start pontoon")
        eventually(lambda: first.succeeds("curl -fs http://127.0.0.1:8080/ready"), PATIENCE_SECONDS)
        for machine, invitation in zip(others, invitations, strict=False):
            machine.run(f"{invitation} --public-address {machine.address}; systemctl start pontoon")
        self.wait_healthy()

    def is_healthy(self):
        for machine in self.machines:
            output = machine.attempt("pontoon cluster status --json 2>/dev/null").stdout
            status = json.loads(output) if output.startswith("{") else {}
            if status.get("faultTolerance") != 1 or not all(it["ready"] and it["reachable"] for it in status["peers"]):
                return False
            if [it["grade"] for it in status["fitness"]] != ["fit"] * 3:
                return False
        return True

    def wait_healthy(self):
        eventually(self.is_healthy, PATIENCE_SECONDS)

    def apply(self, **servers):
        """Each keyword is a site `NAME.example`, with the URLs of its servers."""
        routers = {name: {"rule": f"Host(`{name}.example`)", "service": name} for name in servers}
        check = {"path": "/", "interval": "2s", "timeout": "2s"}
        balancers = {name: {"servers": [{"url": it} for it in urls]} for name, urls in servers.items()}
        services = {
            name: {"loadBalancer": it | ({"healthCheck": check} if len(it["servers"]) > 1 else {})}
            for name, it in balancers.items()
        }
        files = {"certFile": (self.shared / "site.pem").read_text(), "keyFile": (self.shared / "site.key").read_text()}
        document = {"http": {"routers": routers, "services": services}, "tls": {"certificates": [files]}}
        self.machines[0].write("sites.json", json.dumps(document))
        self.machines[0].run("pontoon config put --wait-all - <sites.json")

    def start_harness(self, arguments, **variables):
        """In a process group of its own, as a terminal would."""
        command = [self.harness, "live", *shlex.split(arguments)]
        pipes = PIPES | {"stdin": subprocess.PIPE}
        environment = self.environment | variables
        return subprocess.Popen(command, cwd=self.directory, env=environment, text=True, process_group=0, **pipes)

    def run_harness(self, arguments, answer="yes\n", **variables):
        """Its exit status and output."""
        with self.start_harness(arguments, **variables) as process:
            output, _ = process.communicate(answer, timeout=1500)
        print(f"$ pontoon-jepsen live {arguments}\n{output}", flush=True)
        return process.returncode, output

    def leftovers(self):
        clients = [it for it in shell("ps -eo stat,args").splitlines() if re.match(r"[^Z]\S* +ssh ", it)]
        return clients + [it for machine in self.machines for it in machine.leftovers()]
