#!/bin/bash
# Single-node Kubernetes for tests, from conda-forge and Debian 12 packages. Needs root and cgroup v1; pulls no image.
# The cluster runs in its own network, mount, PID and cgroup namespaces and has no route to the outside.
#
#   cluster.sh install                  unpack the packages into $K8S_DIR/pkg (default: ./k8s)
#   cluster.sh up                       start an empty cluster; logs are in $K8S_DIR/state/log
#   cluster.sh image NAME DIR [CONFIG]  import DIR as an image; CONFIG is the JSON of User, Entrypoint, Env, ...
#   cluster.sh run COMMAND...           run kubectl, helm, helm3 or a client on the node, with cluster DNS
#   cluster.sh down                     stop everything, and remove the state and the cgroups
#
# K8S_DIR must not be below /run, /var/lib or /var/log. K8S_CPU_SHARES is the CPU weight of the whole cluster (1024).
set -euo pipefail
D=$(realpath -m "${K8S_DIR:-k8s}"); P=$D/pkg; S=$D/state; SELF=$(realpath "$0")
NODE_IP=10.244.0.1; GROUP=k8s-test-$(echo "$D" | cksum | cut -d' ' -f1)
export PATH=$P/conda/bin:$P/deb/usr/bin:$P/deb/usr/sbin:$PATH KUBECONFIG=$S/kubeconfig CONTAINERD_ADDRESS=/run/containerd/containerd.sock

retry() { local end=$((SECONDS + 300)); until "$@" >/dev/null 2>&1; do ((SECONDS < end)) || { echo "timed out: $*" >&2; return 1; }; sleep 1; done; }
start() { "$@" >"log/$1.log" 2>&1 & }
# The parent of the cluster's init process; its start time guards against a reused process id.
parent() { local pid t; read -r pid t <"$S/pid" && [ "$(cut -d' ' -f22 "/proc/$pid/stat")" = "$t" ] && echo "$pid"; } 2>/dev/null
init() { local pid; pid=$(parent) && pgrep -P "$pid"; }

install() {
  mkdir -p "$P/deb" && cd "$P"
  [ -d conda ] || micromamba create -y -q -p ./conda -c conda-forge kubernetes-{server,node,client}=1.34 kubernetes-helm=4 etcd coredns
  [ -d helm3 ] || micromamba create -y -q -p ./helm3 -c conda-forge kubernetes-helm=3
  ln -sf "$P/helm3/bin/helm" conda/bin/helm3
  # Unpacked and not installed, so that no service starts and the host keeps its own iptables.
  apt-get update -qq
  apt-get download -qq containerd runc containernetworking-plugins busybox-static conntrack iptables \
    libip4tc2 libip6tc2 libxtables12 libnetfilter-conntrack3 libnfnetlink0 libnftnl11 libmnl0 libseccomp2
  for f in *.deb; do dpkg -x "$f" deb && rm "$f"; done
  for f in ip{,6}tables{,-save,-restore}; do ln -sf xtables-nft-multi "deb/usr/sbin/$f"; done
}

image() {
  local t; t=$(mktemp -d "$S/image.XXXX")
  tar -C "$2" --numeric-owner -cf "$t/layer.tar" .
  echo "{\"architecture\":\"$(dpkg --print-architecture)\",\"os\":\"linux\",\"config\":${3:-{\}},
    \"rootfs\":{\"type\":\"layers\",\"diff_ids\":[\"sha256:$(sha256sum <"$t/layer.tar" | cut -c-64)\"]}}" >"$t/config.json"
  echo "[{\"Config\":\"config.json\",\"RepoTags\":[\"$1\"],\"Layers\":[\"layer.tar\"]}]" >"$t/manifest.json"
  tar -C "$t" -c manifest.json config.json layer.tar | "$SELF" run ctr -n k8s.io images import - >/dev/null
  rm -r "$t"
}

up() {
  ! parent >/dev/null || { echo "the cluster in $D is running" >&2; exit 1; }
  grep -q :memory: /proc/self/cgroup || { echo "this script needs cgroup v1" >&2; exit 1; }
  down; mkdir -p "$S/log"; cd "$S"
  # A child of each current cgroup becomes the cluster's root cgroup, so the caller's limits still apply.
  while IFS=: read -r _ name path; do
    [ -n "$name" ] || continue
    g=/sys/fs/cgroup/${name#name=}${path%/}/$GROUP; mkdir "$g"; echo "$g" >>cgroups
    case $name in
      cpuset) cat "$g/../cpuset.cpus" >"$g/cpuset.cpus"; cat "$g/../cpuset.mems" >"$g/cpuset.mems" ;;
      cpu) echo "${K8S_CPU_SHARES:-1024}" >"$g/cpu.shares" ;;
    esac
  done </proc/self/cgroup
  setsid bash -c 'echo $$ $(cut -d" " -f22 /proc/$$/stat) >pid; while read -r g; do echo $$ >"$g/cgroup.procs"; done <cgroups
    exec env -i PATH="$PATH" K8S_DIR="$1" unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc "$0" node' \
    "$SELF" "$D" </dev/null >log/node.log 2>&1 &
  retry test -e started -o -e failed; [ -e started ] || { tail log/node.log >&2; exit 1; }
  mkdir -p pause/bin; cp "$P/deb/bin/busybox" pause/bin/
  for f in $(pause/bin/busybox --list); do [ -e "pause/bin/$f" ] || ln -s busybox "pause/bin/$f"; done
  retry "$SELF" run ctr version
  image localhost/busybox:test pause '{"Env":["PATH=/bin"],"Cmd":["sleep","2147483647"]}'
  retry "$SELF" run kubectl wait --for=condition=Ready node/node
  retry "$SELF" run kubectl get serviceaccount default
  # Local volumes get the pod's fsGroup; hostPath volumes do not. Each looks like a new ext4 file system.
  { echo ---; echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
      metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}'
    for i in $(seq 200); do mkdir -p "volumes/$i"; mkdir -m 700 "volumes/$i/lost+found"; echo "---
      {apiVersion: v1, kind: PersistentVolume, metadata: {name: local-$i}, spec: {storageClassName: local,
       capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], local: {path: $S/volumes/$i},
       nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
    done; } | "$SELF" run kubectl create -f - >/dev/null
}

node() {
  cd "$S"; trap 'touch failed' EXIT; hostname node
  export LD_LIBRARY_PATH=$P/deb/usr/lib/$(uname -m)-linux-gnu; export XTABLES_LIBDIR=$LD_LIBRARY_PATH/xtables
  for d in /run /var/lib /var/log; do mount -t tmpfs tmpfs $d; done
  mount -t sysfs sysfs /sys; mount -t tmpfs tmpfs /sys/fs/cgroup
  for c in $(cut -d: -f2 /proc/self/cgroup); do
    mkdir "/sys/fs/cgroup/${c#name=}"; mount -t cgroup -o "${c/name=/none,name=}" cgroup "/sys/fs/cgroup/${c#name=}"
  done
  # The kubelet writes these settings, which no namespace isolates. It reads the wanted values from files instead.
  for s in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    f=$(mktemp -p /run); echo "${s#*=}" >"$f"; mount --bind "$f" "/proc/sys/${s%=*}"
  done
  printf 'nameserver %s\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n' $NODE_IP >resolv.conf
  mount --bind resolv.conf /etc/resolv.conf; mount --make-rshared /
  ip link set lo up; ip link add cni0 address 02:00:00:00:00:01 type bridge; ip address add $NODE_IP/24 dev cni0; ip link set cni0 up
  ip route add 10.96.0.0/16 dev cni0; sysctl -q net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1

  openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=kubernetes -keyout tls.key -out tls.crt \
    -addext "subjectAltName=IP:$NODE_IP,IP:10.96.0.1,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local" 2>/dev/null
  token=$(openssl rand -hex 16); echo "$token,admin,admin,system:masters" >tokens.csv
  cat >kubeconfig <<E
apiVersion: v1
kind: Config
current-context: test
clusters: [{name: test, cluster: {server: "https://$NODE_IP:6443", certificate-authority: $S/tls.crt}}]
users: [{name: admin, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: admin}}]
E
  mkdir cni; cat >cni/10-bridge.conflist <<E
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "gateway": "$NODE_IP", "routes": [{"dst": "0.0.0.0/0"}]}}]}
E
  cat >containerd.toml <<E
version = 2
root = "$S/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/busybox:test"
restrict_oom_score_adj = true # Without CAP_SYS_RESOURCE, runc cannot lower the score.
disable_apparmor = true
cni = { bin_dir = "$P/deb/usr/lib/cni", conf_dir = "$S/cni" }
E
  cat >kubelet.yaml <<E
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$NODE_IP]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
volumePluginDir: $S/volume-plugins
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100 # A deleted image cannot be pulled again.
E
  # The time to live is that of kubeadm's CoreDNS. Other domains are refused.
  printf 'cluster.local in-addr.arpa {\n kubernetes cluster.local in-addr.arpa {\n  kubeconfig %s test\n  ttl 30\n }\n cache 30\n}\n' "$KUBECONFIG" >Corefile

  start etcd --data-dir etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
  start containerd --config containerd.toml
  # With etcd 3.4.16, WatchList makes every watch fail that starts without a resource version.
  start kube-apiserver --feature-gates WatchList=false --etcd-servers http://127.0.0.1:2379 \
    --advertise-address $NODE_IP --bind-address $NODE_IP \
    --tls-cert-file tls.crt --tls-private-key-file tls.key --token-auth-file tokens.csv --authorization-mode RBAC \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file tls.crt \
    --service-account-signing-key-file tls.key --service-cluster-ip-range 10.96.0.0/16 --kubelet-preferred-address-types InternalIP
  retry kubectl get --raw /readyz
  start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file tls.crt \
    --service-account-private-key-file tls.key --flex-volume-plugin-dir volume-plugins --node-monitor-grace-period 10m
  start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
  start kubelet --config kubelet.yaml --kubeconfig kubeconfig --root-dir "$S/kubelet" --cert-dir kubelet-pki --node-ip $NODE_IP \
    --node-labels topology.kubernetes.io/zone=zone-a
  # 0 leaves the host's connection tracking limits unchanged.
  start kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 --oom-score-adj 0
  start coredns -conf Corefile
  touch started; wait
}

down() {
  local pid
  # The kernel ends all processes of a PID namespace with its first one; the mounts and the network go with them.
  if pid=$(init); then kill -9 "$pid"; retry test ! -e "/proc/$pid"; fi
  if [ -e "$S/cgroups" ]; then
    while read -r g; do [ ! -d "$g" ] || retry find "$g" -depth -type d -delete; done <"$S/cgroups"
  fi
  rm -rf --one-file-system "$S"
}

case ${1:-} in
  install | up | down | image) "$@" ;;
  node) [ $$ = 1 ] && node ;;
  run) shift; pid=$(init) || { echo "no cluster runs in $D" >&2; exit 1; }
    exec nsenter -t "$pid" --net --mount --uts --pid env -C "$PWD" -u{http,https,all}_proxy -u{HTTP,HTTPS,ALL}_PROXY KUBECACHEDIR="$S/cache" "$@" ;;
  *) sed -n '2,11s/^# \?//p' "$0" >&2; exit 2 ;;
esac
