#!/usr/bin/env bash
# What traffic loses on bad days in the cluster of "make cluster": with kube-proxy and Debian's CNI plugins, and then
# with Towtank. baddays/README.md has what came of it. It fails if Towtank is worse.
#
#   sudo make bad-days                                        all days, about two hours
#   sudo make bad-days NETWORKS=towtank DAYS="agents reboot"  some; for the others the list keeps what it has
#
#   MINUTES=3    for how long the API server is away (10)
#   BEFORE=v0.1  the commit that is updated from (HEAD~1)
#   OVS=pod      Open vSwitch runs in Pods: that is for DAYS=ovs_pod
#   KEEP=1       takes the cluster that is there, and leaves it
set -euo pipefail
cd "$(dirname "$0")"
cache=${TOWTANK_CACHE:-/var/cache/towtank}
state=/var/lib/towtank-cluster
network=192.168.77
egress=$network.150
all="quiet agents update clock api switch certificates reboot disk crowd churn"
days=${DAYS:-$all}
crowd=180
version=$(sed -n 's/^version: //p' ../../deploy/chart/Chart.yaml)
here=1 # the node with the Pod that asks
there=2

say() { printf '%s %s\n' "$(date +%T)" "$*"; }

fail() {
  echo "bad-days: $*" >&2
  exit 1
}

# within SECONDS WHAT COMMAND… waits until the command succeeds, and prints for how long: 4.2
within() {
  local end=$((SECONDS + $1)) what=$2 began=${EPOCHREALTIME/./}
  shift 2
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || fail "$what: not in time"
    sleep 0.1
  done
  [ $SECONDS -le $end ] || fail "$what: not in time"
  printf '%d.%d\n' $(((${EPOCHREALTIME/./} - began) / 1000000)) $(((${EPOCHREALTIME/./} - began) / 100000 % 10))
}

# measured VALUE UNIT WHAT… is a number of the day of which less is better.
measured() { echo "$*" >>"$results/measured"; }

# pod_spec ARGUMENTS is that of a Pod with our program, which sees the directory of the results. It asks for processor
# time: else it would be silent itself where the nodes are busy, and not the network.
pod_spec() {
  cat <<P
automountServiceAccountToken: false, terminationGracePeriodSeconds: 1, tolerations: [{operator: Exists}],
      volumes: [{name: programs, hostPath: {path: $cache/kubernetes}},
        {name: results, hostPath: {path: $cache/bad-days}}],
      containers: [{name: peer, image: "agnhost:1", command: [/programs/baddays, $1],
        resources: {requests: {cpu: 300m}},
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}],
        volumeMounts: [{name: programs, mountPath: /programs}, {name: results, mountPath: /results}]}]
P
}

# servers starts one on each node, all of one Service, one of no Service, and one outside.
servers() {
  ./kubectl apply -f crowd.yaml -f - >/dev/null <<S
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: answer}
spec:
  selector: {matchLabels: {app: answer}}
  template:
    metadata: {labels: {app: answer}}
    spec: {$(pod_spec 'serve, $(NODE)')}
---
apiVersion: v1
kind: Pod
metadata: {name: mortal}
spec: {nodeName: node$there, $(pod_spec 'serve, mortal')}
---
apiVersion: v1
kind: Service
metadata: {name: answer}
spec:
  type: NodePort
  selector: {app: answer}
  ports:
  - {name: tcp, port: 80, targetPort: 7000, nodePort: 30080}
  - {name: udp, port: 80, targetPort: 7000, nodePort: 30080, protocol: UDP}
S
  if [ "$NETWORK" = towtank ]; then
    ./kubectl apply -f - >/dev/null <<S
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: bad-days}
spec: {ipRanges: [{start: $egress, end: $egress}], nodeSelector: {}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: bad-days}
spec: {appliedTo: {podSelector: {matchLabels: {app: ask}}}, externalIPPool: bad-days, egressIP: $egress}
S
    # Kubelet may take two minutes to bring the agents the key of their gossip.
    within 180 "the Egress has no node" holder >/dev/null
    [ "$(holder)" = "node$there" ] || { here=2 there=1; }
  fi
  ./kubectl rollout status daemonset/answer >/dev/null
  outside serve outside
}

holder() { ./kubectl get egress bad-days -o 'jsonpath={.status.egressNode}' | grep .; }

# outside ARGUMENTS… starts our program outside the cluster; it ends with that, as all that cluster.sh started.
outside() {
  setsid ip netns exec towtank-outside "$cache/kubernetes/baddays" "$@" >"$state/outside-$1.log" 2>&1 </dev/null &
  echo $! >"$state/outside-$1.pid"
}

# ask NODE starts all streams: from a Pod here, one of them to the Pod on that node.
ask() {
  local to service
  to=$(./kubectl get pod -l app=answer --field-selector "spec.nodeName=node$1" -o 'jsonpath={.items[0].status.podIP}')
  service=$(./kubectl get service answer -o 'jsonpath={.spec.clusterIP}')
  local streams="pod=$to:7000, service=$service:80"
  [ "$NETWORK-${OVS:-node}" != towtank-node ] || streams+=", egress=$network.200:7000/$egress"
  ./kubectl apply -f - >/dev/null <<S
apiVersion: v1
kind: Pod
metadata: {name: ask, labels: {app: ask}}
spec: {nodeName: node$here, $(pod_spec "ask, /results/$NETWORK/$day, $streams")}
S
  outside ask "$results" "nodeport=$network.$here:30080"
  for s in pod service nodeport $([ "$NETWORK-${OVS:-node}" != towtank-node ] || echo egress); do
    within 60 "$day: nothing is answered by the stream $s" [ -e "$results/$s" ] >/dev/null
  done
}

# stop ends the streams, when all questions before have been answered or lost.
stop() {
  sleep 3
  kill "$(cat "$state/outside-ask.pid")"
  ./kubectl delete pod ask >/dev/null
}

# answers NAME tries a server that runs, though the API server may not know its address.
answers() {
  local pid ip
  pid=$(pgrep -xf "/programs/baddays serve $1")
  ip=$(nsenter --target "$pid" --net ip -4 -o address show eth0 | sed 's|.* \([0-9.]*\)/.*|\1|')
  [ "$ip" ] && ./node "$here" timeout 1 bash -c ">/dev/tcp/$ip/7000"
}

# agent NODE prints the process that serves Services there.
agent() {
  local of=(-x kube-proxy)
  [ "$NETWORK" = reference ] || of=(-x towtank-agent)
  ./node "$1" pgrep "${of[@]}"
}

quiet() { sleep 30; }

# agents [COMMAND…] restarts them one after the other; the command of kubectl's makes the new ones.
agents() {
  local i agents=daemonset/towtank-agent
  [ $# -gt 0 ] || set -- rollout restart $agents
  if [ "$NETWORK" = towtank ]; then
    ./kubectl -n kube-system "$@" >/dev/null
    ./kubectl -n kube-system rollout status --timeout=3m $agents >/dev/null
  else
    for i in $here $there; do
      ./node "$i" kill "$(agent "$i")"
      sleep 5
    done
  fi
  sleep 10
}

# release TAG updates the agents and then the controller. Old and new ones work together in between.
release() {
  agents set image daemonset/towtank-agent "*=towtank:$1"
  [ "$NETWORK" = towtank ] || return 0
  ./kubectl -n kube-system set image deployment/towtank-controller "*=towtank:$1" >/dev/null
  ./kubectl -n kube-system rollout status --timeout=3m deployment/towtank-controller >/dev/null
}

update() {
  release before
  release "$version"
}

# All namespaces share the machine's clock, which is not ours to set. So this day has programs with a clock of their
# own: see build_clock.
clock() {
  local took
  release clock
  sleep 30
  took=$(within 60 "Pods that were made with the clocks set back" scale 10)
  measured "$took s until 10 new Pods are ready"
  scale 0
  release "$version"
}

certificates() {
  ./cluster.sh renew
  sleep 30
}

# api stops the controller manager too, and starts a new one afterwards, as its lost leader election does in a real
# cluster. The old one could see the old Leases first, and would then mark all nodes and Pods as not ready.
api() {
  local server net p took minutes=${MINUTES:-10}
  local end=$((SECONDS + minutes * 60))
  server=$(cat "$state/apiserver.pid")
  kill -STOP "$(cat "$state/controllers.pid")" "$server"
  # All processes of the Pod die, that which keeps its network, too.
  net=$(readlink "/proc/$(pgrep -xf "/programs/baddays serve mortal")/ns/net")
  for p in /proc/[0-9]*; do
    if [ "$(readlink "$p/ns/net")" = "$net" ]; then kill -KILL "${p#/proc/}"; fi
  done 2>/dev/null
  took=$(within 170 "a Pod that died while the API server was away" answers mortal)
  measured "$took s until the Pod answers again, after an API server outage of $minutes min"
  sleep $((end - SECONDS))
  kill -CONT "$server"
  within 60 "the API server" ./kubectl get --raw=/readyz >/dev/null
  ./cluster.sh restart controllers
  sleep 20
}

switch() {
  local i
  for i in $here $there; do
    ./node "$i" sh -c 'kill -SEGV $(cat /run/openvswitch/ovs-vswitchd.pid)' # what its monitor takes for a crash
    sleep 10
  done
}

ovs_pod() {
  local i pods=(pod -n kube-system -l app.kubernetes.io/component=ovs)
  for i in $here $there; do
    ./kubectl delete "${pods[@]}" --field-selector "spec.nodeName=node$i" >/dev/null
    sleep 1
    ./kubectl wait "${pods[@]}" --for=condition=Ready --timeout=2m >/dev/null
    sleep 10
  done
}

reboot() {
  local took
  ./cluster.sh reboot "$there"
  took=$(within 300 "the Pod of a node that was rebooted" answers "node$there")
  measured "$took s until its Pod answers again"
  sleep 30
}

disk() {
  local took own=$state/node$there/disk
  # What is used is made all there is.
  mount -o "remount,size=$(df -B1 --output=used "$own" | grep -o '[0-9]*')" "$own"
  ./node "$there" mount -o "remount,size=$(./node "$there" df -B1 --output=used /run | grep -o '[0-9]*')" /run
  ./kubectl scale deployment/crowd --replicas=10 >/dev/null
  sleep 30
  mount -o remount,size=50% "$own"
  ./node "$there" mount -o remount,size=50% /run
  took=$(within 300 "Pods that were made with a full disk" scale 10)
  measured "$took s from freeing disk space until all Pods are ready"
  scale 0
}

# scale N waits until the crowd has so many Pods, and all are ready.
scale() {
  ./kubectl scale deployment/crowd --replicas="$1" >/dev/null
  if [ "$1" = 0 ]; then
    within 600 "Pods are deleted" no_crowd >/dev/null
  else
    ./kubectl wait deployment/crowd --for=jsonpath='{.status.readyReplicas}'="$1" --timeout=10m >/dev/null
  fi
}

no_crowd() {
  sleep 2 # to ask takes processor time from them, and a list of all of them takes much more
  [[ $(./kubectl get --raw '/api/v1/namespaces/default/pods?labelSelector=app%3Dcrowd&limit=1') = *'"items":[]'* ]]
}

crowd() {
  local took
  took=$(within 600 "$crowd Pods at once" scale "$crowd")
  measured "$took s until all are ready"
  took=$(within 600 "$crowd Pods are deleted" scale 0)
  measured "$took s until all are deleted"
}

# churn makes and deletes 1,000 Pods. With Towtank that is spread over an hour, to see whether the agent grows, and
# because kubelet gives it a new token only after 48 minutes. kube-proxy has no token here.
churn() {
  local round began=$SECONDS before after pid old new
  pid=$(agent "$there")
  [ "$NETWORK" = reference ] || old=$(token "$pid")
  for round in $(seq 50); do
    churn_round "crowd-$round"
    while [ "$NETWORK" = towtank ] && [ $SECONDS -lt $((began + round * 72)) ]; do sleep 1; done
    [ "$round" != 4 ] || before=$(uses)
  done
  [ "$(agent "$there")" = "$pid" ] || fail "churn: the agent was restarted"
  [ "$NETWORK" = reference ] || new=$(token "$pid")
  [[ $NETWORK = reference || $new != "$old" ]] || fail "churn: the agent's token was not renewed"
  after=$(uses)
  say "KiB and open files of the agent: $before at first, $after now"
  measured "$(((${after% *} - ${before% *}) / 1024)) MiB growth of the agent's memory after the first 80 Pods"
  measured "$((${after#* } - ${before#* })) files growth of its open files"
}

# churn_round NAME makes and deletes 20 Pods, with a Service and an Egress for them.
churn_round() {
  ./kubectl expose deployment/crowd --name="$1" --port=53 --protocol=UDP >/dev/null
  [ "$NETWORK" = reference ] || ./kubectl create -f - >/dev/null <<S
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: $1}
spec: {appliedTo: {podSelector: {matchLabels: {app: crowd}}}, egressIP: $network.$there}
S
  scale 20
  scale 0
  ./kubectl delete service "$1" >/dev/null
  [ "$NETWORK" = reference ] || ./kubectl delete egress "$1" >/dev/null
}

# token PID prints a checksum of the token of the agent on the other node.
token() { ./node "$there" sha256sum "/proc/$1/root/run/secrets/kubernetes.io/serviceaccount/token"; }

# uses prints the memory of the agent on the other node in KiB, and how many files it has open.
uses() {
  local pid
  pid=$(agent "$there")
  echo "$(./node "$there" sed -n 's/^VmRSS:[^0-9]*\([0-9]*\).*/\1/p' "/proc/$pid/status")" \
    "$(./node "$there" ls "/proc/$pid/fd" | wc -l)"
}

# caught_up waits until both nodes serve a new Service, and so have applied all earlier changes to Services. After a
# restart of the API server that can take a minute, which the next day would count as its own loss.
caught_up() {
  local i ip
  ip=$(./kubectl create -o 'jsonpath={.spec.clusterIP}' -f - <<S
apiVersion: v1
kind: Service
metadata: {name: latest}
spec: {selector: {app: answer}, ports: [{port: 80, targetPort: 7000}]}
S
  )
  for i in $here $there; do
    within 180 "$day: node$i serves a new Service" ./node "$i" timeout 1 bash -c ">/dev/tcp/$ip/80" >/dev/null
  done
  ./kubectl delete service latest >/dev/null
}

# run DAY
run() {
  day=$1
  results=$cache/bad-days/$NETWORK/$day
  [[ $NETWORK = towtank || ! $day =~ ^(switch|ovs_pod|clock)$ ]] || return 0
  rm -rf "$results"
  mkdir -p "$results"
  say "$NETWORK: $day"
  local to=$there policy='{"spec": {"internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local"}}'
  if [ "$day" = reboot ]; then # what has to survive is on the other node
    to=$here
    ./kubectl patch service answer -p "$policy" >/dev/null
  fi
  caught_up
  ask "$to"
  "$day"
  stop
  if [ "$day" = reboot ]; then ./kubectl patch service answer -p "${policy//Local/Cluster}" >/dev/null; fi
}

# build_before makes the image towtank:before of an earlier commit.
build_before() (
  source=$(mktemp -d)
  trap 'rm -rf "$source"' EXIT
  git -C ../.. archive "${BEFORE:-HEAD~1}" | tar -x -C "$source"
  SOURCE=$source TAG=before ./build.sh
)

# build_clock makes the image towtank:clock with a copy of Go whose wall clock goes back an hour every 20 s. The
# monotonic clock goes on, as it does when somebody sets the time.
build_clock() (
  root=$(mktemp -d)
  trap 'rm -rf "$root"' EXIT
  cp -rL "$(go env GOROOT)/." "$root"
  chmod -R u+w "$root"
  sed -i '/^\tmono -= startNano$/a sec -= mono / 20e9 * 3600' "$root/src/time/time.go"
  grep -q 20e9 "$root/src/time/time.go" || fail "clock: time.Now of this Go is not as build_clock expects"
  GOROOT=$root SOURCE=../.. TAG=clock ./build.sh
)

for day in $days; do
  [[ " $all ovs_pod " = *" $day "* ]] || fail "DAYS: found $day, allowed: $all ovs_pod"
  [[ $day != ovs_pod || ${OVS:-} = pod ]] || fail "DAYS=ovs_pod needs OVS=pod"
  [[ $day != switch || ${OVS:-} != pod ]] || fail "with OVS=pod, write ovs_pod in DAYS, and not switch"
done
. ../go.sh
if [ -n "${KEEP:-}" ]; then
  ./kubectl get --raw=/readyz >/dev/null || fail "no cluster answers: make cluster makes one, or leave out KEEP"
elif [ -e "$state" ]; then
  fail "there is a cluster already: make cluster-down removes it, and with KEEP=1 it is taken as it is"
fi
./cluster.sh check # it installs the packages that the images need
mkdir -p "$cache/kubernetes"
tags=()
if [[ ${NETWORKS:-towtank} = *towtank* ]]; then
  [[ " $days " != *" update "* ]] || tags+=(before)
  [[ " $days " != *" clock "* ]] || tags+=(clock)
fi
for tag in "${tags[@]}"; do "build_$tag"; done
(cd ../.. && CGO_ENABLED=0 go build -o "$cache/kubernetes/baddays" ./e2e/cluster/baddays)
for NETWORK in ${NETWORKS:-reference towtank}; do
  export NETWORK
  if [ -z "${KEEP:-}" ]; then
    ./cluster.sh up # if it fails, it removes what it made
    trap './cluster.sh down' EXIT
  else
    for tag in "${tags[@]}"; do
      for i in $here $there; do
        ./node "$i" ctr -n k8s.io images import "$cache/images/towtank_$tag.image" >/dev/null
      done
    done
  fi
  servers
  for day in $days; do run "$day"; done
  [ "${KEEP:-}" ] || ./cluster.sh down
  trap - EXIT
done
"$cache/kubernetes/baddays" table "$cache/bad-days" baddays/README.md
