"""Applies the generated manifest to a real API server, whose controllers create the pods.

There is no kubelet. The test runs some containers' commands as local processes, with the variables and
volumes that the API server has for their pods. SQLite replaces ZooKeeper.
"""

import base64
import json
import os
import secrets
import subprocess
import sys
from pathlib import Path

from tests.deployment.cache import conda_programs
from tests.deployment.commands import (
    ADDRESS,
    BKCTL,
    attempt,
    isolate_network,
    resolve_locally,
    run,
    step,
    wait_until,
)

NAMESPACE = "logs"
BOOKIE = f"bookkeeper-bookie-0.bookkeeper-bookie.{NAMESPACE}.svc"

_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


class ControlPlane:
    def __init__(self, directory, programs):
        self.directory, self.ca = directory, directory / "certificates/apiserver.crt"
        config, key, token = directory / "kubeconfig", directory / "accounts.key", secrets.token_hex(16)
        self._kubectl = (programs / "kubectl", f"--kubeconfig={config}", f"--cache-dir={directory}/kubectl")
        (directory / "users").write_text(f"{token},admin,admin,system:masters\n")
        run("openssl", "genrsa", "-out", key, "2048")
        self(
            "config",
            "set-cluster",
            "test",
            "--server=https://127.0.0.1:6443",
            f"--certificate-authority={self.ca}",
        )
        self("config", "set-credentials", "admin", f"--token={token}")
        self("config", "set-context", "test", "--cluster=test", "--user=admin", f"--namespace={NAMESPACE}")
        self("config", "use-context", "test")
        self.start("etcd", programs / "etcd", f"--data-dir={directory}/etcd")
        self.start(
            *("api", programs / "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379"),
            *("--bind-address=127.0.0.1", f"--advertise-address={ADDRESS}", f"--cert-dir={self.ca.parent}"),
            *("--authorization-mode=RBAC", f"--token-auth-file={directory}/users"),
            *(f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"),
            *("--service-account-issuer=test", "--endpoint-reconciler-type=none"),
        )
        wait_until(lambda: attempt(*self._kubectl, "get", "--raw=/readyz").returncode == 0, "the API server")
        self.start(
            *("controllers", programs / "kube-controller-manager", f"--kubeconfig={config}"),
            "--controllers=statefulset,deployment,replicaset,job,serviceaccount,disruption",
            *("--leader-elect=false", "--secure-port=0"),
        )

    def __call__(self, *words, **options):
        return run(*self._kubectl, *words, **options)

    def start(self, name, *command, **options):
        """Start a process that ends with the test, and return its log."""
        with (log := self.directory / f"{name}.log").open("w") as out:
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, **options)
        return log

    def get(self, *words):
        return json.loads(self("get", *words, "-o", "json"))

    def apply(self, image):
        manifest = run(*BKCTL, "generate", "k8s", "--image", image, "--storage", "100GB")
        self("apply", "--validate=strict", "--warnings-as-errors", "-f", "-", stdin=manifest)

    def pods(self, image):
        """Return the first pod with this image for each name of a container."""
        pods = [(pod["spec"]["containers"][0], pod) for pod in reversed(self.get("pods")["items"])]
        return {container["name"]: pod for container, pod in pods if container["image"] == image}


class Container:
    """The first container of a pod, with its mount paths moved into a directory."""

    def __init__(self, kubectl, pod, kind="containers"):
        self._kubectl, self._pod, spec = kubectl, pod, pod["spec"][kind][0]
        self._root = kubectl.directory / pod["metadata"]["name"]
        volumes = {each["name"]: each for each in pod["spec"]["volumes"]}
        for mount in spec["volumeMounts"]:
            (target := Path(f"{self._root}{mount['mountPath']}")).mkdir(parents=True, exist_ok=True)
            for name, text in self._files(volumes[mount["name"]]).items():
                (target / name).write_text(text)
        self.environment = os.environ | {each["name"]: self._value(each) for each in spec.get("env", ())}
        self.environment |= {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": "6443",
        }
        self.command = [*map(self._moved, (*spec.get("command", ["bkctl"]), *spec.get("args", ())))]

    def _moved(self, text):
        for path in ("/etc/bookkeeper", "/data/", _ACCOUNT):
            text = text.replace(path, f"{self._root}{path}")
        return text

    def _value(self, variable):
        if variable["name"] == "BKCTL_METADATA_URI":
            return f"sqlite://{self._kubectl.directory}/metadata.db"
        if "value" in variable:
            return self._moved(variable["value"])
        return self._pod["metadata"][variable["valueFrom"]["fieldRef"]["fieldPath"].removeprefix("metadata.")]

    def _files(self, volume):
        if "configMap" in volume:
            data = self._kubectl.get("configmap", volume["configMap"]["name"])["data"]
            return {name: self._moved(text) for name, text in data.items()}
        if secret := volume.get("secret"):
            data = self._kubectl.get("secret", secret["secretName"])["data"]
            return {each["path"]: base64.b64decode(data[each["key"]]).decode() for each in secret["items"]}
        if "projected" in volume:
            token = self._kubectl("create", "token", self._pod["spec"]["serviceAccountName"]).strip()
            return {"token": token, "namespace": NAMESPACE, "ca.crt": self._kubectl.ca.read_text()}
        return {}

    def run(self, *command, **options):
        return run(*(command or self.command), env=self.environment, **options)


def check(directory):
    programs = conda_programs("kubernetes", ("kubernetes-server", "kubernetes-client", "etcd"))
    isolate_network()
    resolve_locally(directory, BOOKIE)
    os.environ["XDG_CONFIG_HOME"] = str(directory)
    try:
        check_manifest(ControlPlane(directory, programs))
    except AssertionError:
        print(run("tail", "-n", "15", *directory.glob("*.log")))
        raise


def check_manifest(kubectl):
    step(f"Kubernetes {json.loads(kubectl('get', '--raw=/version'))['gitVersion']} creates restricted pods")
    kubectl("create", "namespace", NAMESPACE)
    kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
    kubectl.apply("bkctl:1")
    wait_until(lambda: len(kubectl.get("pods")["items"]) == 7, "all pods exist")
    assert kubectl.get("pvc", "ledgers-bookkeeper-bookie-0")["spec"]["resources"]["requests"] == {
        "storage": "100Gi"
    }

    step("the exporter's pod can check a bookie with the Job's token, and other pods cannot")
    pods = kubectl.pods("bkctl:1")
    Container(kubectl, pods["init"], "initContainers").run()
    token = kubectl.get("secret", "bookkeeper-admin")["data"]
    init, bookie, exporter = (Container(kubectl, pods[name]) for name in ("init", "bookie", "exporter"))
    init.run()
    log = kubectl.start("bookie", *bookie.command, env=bookie.environment)
    wait_until(lambda: f"ready {BOOKIE}:3181" in log.read_text(), "the bookie is ready")
    assert "BOOKIE_UNCHECKED" not in exporter.run("bkctl", "health")
    for container, code in ((exporter, 0), (bookie, 0), (init, 5)):
        container.run("bkctl", "bookie", "flush", f"{BOOKIE}:3181", codes=(code,))
    for probe in ("livenessProbe", "readinessProbe"):
        path = pods["bookie"]["spec"]["containers"][0][probe]["httpGet"]["path"]
        run("curl", "-sSf", "--noproxy", "*", f"{ADDRESS}:8080{path}")
    account = f"--as=system:serviceaccount:{NAMESPACE}:bookkeeper-init"
    assert kubectl("auth", "can-i", "get", "secret/other", account, codes=(1,)) == "no\n"

    step("another image is applied while the Job is unfinished")
    kubectl.apply("bkctl:2")
    kubectl.apply("bkctl:2")
    wait_until(lambda: kubectl.pods("bkctl:2").keys() == pods.keys(), "each workload has a new pod")
    Container(kubectl, kubectl.pods("bkctl:2")["init"], "initContainers").run()
    assert kubectl.get("secret", "bookkeeper-admin")["data"] == token
