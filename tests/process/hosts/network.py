"""Three hosts and a client machine on a bridge without an uplink, each in a network namespace of its own.

Nothing outside these namespaces is changed, and nothing inside them can reach anything else. Every process is killed
by the kernel when the thread that started it ends, and the namespaces vanish with their last process.
"""

import shutil
import subprocess
from contextlib import ExitStack, contextmanager, suppress

import psutil

HOST_NUMBERS = (1, 2, 3)
CLIENT_NUMBER = 254
TIMEOUT_S = 300
BRIDGE = "bridge0"
SERVICE_NAME = "tenfold.test"
"""A name that all hosts answer to, as they would to that of a Kubernetes service. It resolves to the third."""
PROGRAMS = {"ip": "iproute2", "nft": "nftables", "tcpdump": "tcpdump", "nsenter": "util-linux", "setpriv": "util-linux"}
DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
NEW_NAMESPACES = ("unshare", "--net", "--mount")


def why_unavailable():
    """Return why this user cannot build the network, or "" if it can."""
    probe = [*NEW_NAMESPACES, "true"]
    if not shutil.which("unshare") or subprocess.run(probe, capture_output=True, check=False).returncode:
        return "only root can create network namespaces, and only with CAP_SYS_ADMIN and CAP_NET_ADMIN"
    missing = sorted({package for program, package in PROGRAMS.items() if not shutil.which(program)})
    return f"sudo apt install {' '.join(missing)}" if missing else ""


class Machine:
    """A new network namespace, or that of the process `pid`. It has its own /etc/hosts, which lists the others."""

    def __init__(self, number, stack, hosts_file, pid=None):
        self.name = f"host{number}.test"
        self.ipv4 = f"10.77.0.{number}"
        self.ipv6 = f"fd77::{number}"
        self._stack = stack
        self.pid = pid or self._create_namespaces()
        self.configure("sh", "-c", 'mount --bind "$0" /etc/hosts && ip link set lo up', hosts_file)

    def _create_namespaces(self):
        """Return the id of a process that keeps new namespaces alive."""
        script = "echo ready && exec sleep infinity"
        holder = self._start([*DIE_WITH_PARENT, *NEW_NAMESPACES, "sh", "-c", script], stdout=subprocess.PIPE)
        assert holder.stdout.readline() == b"ready\n", "the namespace was not created"
        return holder.pid

    def _start(self, command, **options):
        process = self._stack.enter_context(subprocess.Popen([*map(str, command)], **options))
        self._stack.callback(kill_with_descendants, process)
        return process

    def command(self, *words, cwd="/"):
        """Return the command line that runs `words` on this machine."""
        return ["nsenter", f"--target={self.pid}", "--net", "--mount", f"--wdns={cwd}", *DIE_WITH_PARENT, *words]

    def start(self, *words, cwd="/", **options):
        """Start a process, which is killed with the network. `options` are those of Popen."""
        return self._start(self.command(*words, cwd=cwd), **options)

    def configure(self, *words, script=""):
        """Run a command that must succeed, with `script` as its input, and return its output."""
        options = {"input": script, "capture_output": True, "text": True, "timeout": TIMEOUT_S}
        result = subprocess.run(self.command(*words), check=False, **options)
        assert result.returncode == 0, result
        return result.stdout

    def plug_in(self, machine, port):
        """Connect the device eth0 of `machine` to a new port of this machine's bridge."""
        script = f"link add name {port} type veth peer name eth0 netns {machine.pid}\n"
        self.configure("ip", "-batch", "-", script=f"{script}link set {port} master {BRIDGE} up\n")

    def add_addresses(self, device):
        script = f"address add {self.ipv4}/24 dev {device}\naddress add {self.ipv6}/64 dev {device} nodad\n"
        self.configure("ip", "-batch", "-", script=f"{script}link set {device} up\n")

    @contextmanager
    def firewall(self, *, incoming="", outgoing=""):
        """Apply nftables rules to the packets of the bridge's port during the block."""
        chains = [
            f"chain {hook} {{ type filter hook {hook} priority 0; {interface} eth0 {rule}; }}"
            for hook, interface, rule in (("input", "iifname", incoming), ("output", "oifname", outgoing))
            if rule
        ]
        self.configure("nft", "-f", "-", script="table inet test {\n" + "\n".join(chains) + "\n}\n")
        try:
            yield
        finally:
            self.configure("nft", "delete", "table", "inet", "test")


def kill_with_descendants(process):
    """Kill a Popen that has not been waited for, and everything that it has started."""
    if process.poll() is not None:
        return
    for victim in [*psutil.Process(process.pid).children(recursive=True), process]:
        with suppress(psutil.NoSuchProcess):
            victim.kill()
    process.wait()


@contextmanager
def create_network(directory):
    """Yield the client machine, which also holds the bridge, and a list of the hosts."""
    hosts_file = directory / "etc-hosts"
    names = "".join(f"10.77.0.{number} host{number}.test\n" for number in HOST_NUMBERS)
    hosts_file.write_text(f"127.0.0.1 localhost\n{names}10.77.0.3 {SERVICE_NAME}\n")
    with ExitStack() as stack:
        client = Machine(CLIENT_NUMBER, stack, hosts_file)
        # Without a fixed address, the bridge would take that of a port.
        client.configure("ip", "link", "add", BRIDGE, "address", "02:77:00:00:00:fe", "type", "bridge")
        client.add_addresses(BRIDGE)
        hosts = [Machine(number, stack, hosts_file) for number in HOST_NUMBERS]
        for number, host in zip(HOST_NUMBERS, hosts, strict=True):
            client.plug_in(host, f"port{number}")
            host.add_addresses("eth0")
        yield client, hosts
