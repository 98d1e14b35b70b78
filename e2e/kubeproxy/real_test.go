package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"towtank/e2e/machine/namespace"
)

// The real kube-proxy, in network namespaces with a real API server, has the bugs that the simulator finds.
//
//	client 10.1.0.2 ── node ── backend 10.2.0.2, which is also the default route and forwards nothing
func TestRealKubeProxy(t *testing.T) {
	program := os.Getenv("TOWTANK_KUBE_PROXY")
	if program == "" {
		t.Skip("needs root, etcd, kube-apiserver, kubectl, and the path of kube-proxy in TOWTANK_KUBE_PROXY")
	}
	r := newRealNode(t, program)
	// The cleanup of conntrack is global, so the cases run in turn.
	run := func(b bug, f func(t *testing.T)) {
		t.Run(string(b), func(t *testing.T) {
			r.t = t
			r.sh("node", "kubectl delete service,endpointslice web --ignore-not-found; rm -f fail")
			stop := r.kubeProxy()
			r.stop = stop
			defer func() { r.stop() }()
			r.apply("", ready)
			r.await("the Service works", func() bool { return r.works(r.socket(clusterIP)) })
			f(t)
		})
	}
	refused := func() { r.await("new flows fail", func() bool { return !r.works(r.socket(clusterIP)) }) }

	run(lateAddress, func(t *testing.T) {
		old := r.socket("192.0.2.10:53")
		r.expectStays(old, false)
		r.apply("192.0.2.10", ready)
		r.await("new flows work", func() bool { return r.works(r.socket("192.0.2.10:53")) })
		r.expectStays(old, false)
		r.apply("192.0.2.10", ready+", {addresses: [10.2.0.9], conditions: {ready: false}}")
		r.await("a change of endpoints repairs the flow", func() bool { return r.works(old) })
	})
	run(deletedService, func(t *testing.T) {
		old := r.socket(clusterIP)
		r.expectStays(old, true)
		r.sh("node", "kubectl delete service,endpointslice web")
		refused()
		r.expectStays(old, true)
	})
	run(emptyNodePort, func(t *testing.T) {
		old, control := r.socket("10.1.0.1:30053"), r.socket(clusterIP)
		r.expectStays(old, true)
		r.expectStays(control, true)
		r.apply("", "")
		r.await("the flow to the cluster IP ends", func() bool { return !r.works(control) })
		r.expectStays(old, true)
	})
	run(emptyAtStart, func(t *testing.T) {
		old := r.socket(clusterIP)
		r.expectStays(old, true)
		r.stop()
		r.apply("", "")
		r.stop = r.kubeProxy()
		refused()
		r.expectStays(old, true)
	})
	run(failedSync, func(t *testing.T) {
		old := r.socket(clusterIP)
		r.expectStays(old, true)
		r.sh("node", "touch fail")
		r.apply("", "")
		r.await("the retry works", func() bool { return r.works(old) && !r.works(r.socket(clusterIP)) })
		r.expectStays(old, true)
	})
	run("duplicate-endpoint", func(t *testing.T) {
		r.apply("", ready+", {addresses: [10.2.0.2], conditions: {ready: false, serving: false}}")
		refused()
	})
	run(failedFirstSync, func(t *testing.T) {
		r.stop()
		r.apply("192.0.2.11", ready)
		r.sh("node", "touch fail")
		r.stop = r.kubeProxy()
		r.await("the first sync fails", func() bool { return exec.Command("test", "-e", r.dir+"/fail").Run() != nil })
		time.Sleep(3 * realSyncPeriod) // a retry would have come by now
		r.expectStays(r.socket("192.0.2.11:53"), false)
	})
	run(natFlush, func(t *testing.T) {
		time.Sleep(2 * minSyncPeriod) // for the syncs that are already requested
		r.sh("node", flushNAT)
		time.Sleep(3 * realSyncPeriod) // the monitor would have noticed by now
		r.expectStays(r.socket(clusterIP), false)
	})
}

const (
	clusterIP      = "10.96.0.10:53"
	ready          = "{addresses: [10.2.0.2]}"
	realSyncPeriod = 2 * time.Second
)

type realNode struct {
	t                    *testing.T
	dir, prefix, program string
	stop                 func() // stops kube-proxy
}

func newRealNode(t *testing.T, program string) *realNode {
	r := &realNode{t: t, dir: t.TempDir(), prefix: fmt.Sprintf("ttk%d", os.Getpid()), program: program}
	for _, ns := range []string{"node", "client", "backend"} {
		if err := namespace.Add(r.prefix + ns); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = namespace.Delete(r.prefix + ns) })
	}
	for i, ns := range []string{"client", "backend"} {
		r.sh("node", fmt.Sprintf("ip link add %[1]s type veth peer name eth0 netns %[2]s%[1]s; "+
			"ip addr add 10.%[3]d.0.1/24 dev %[1]s; ip link set %[1]s up", ns, r.prefix, i+1))
		r.sh(ns, fmt.Sprintf("ip addr add 10.%[1]d.0.2/24 dev eth0; "+
			"ip link set eth0 up; ip route add default via 10.%[1]d.0.1", i+1))
	}
	restore, err := exec.LookPath("iptables-restore")
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"tokens": "secret,admin,1,system:masters\n",
		"kubeconfig": `{apiVersion: v1, kind: Config, current-context: c, users: [{name: u, user: {token: secret}}],
 clusters: [{name: c, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}],
 contexts: [{name: c, context: {cluster: c, user: u}}]}`,
		"node.yaml": "{apiVersion: v1, kind: Node, metadata: {name: n1}, " +
			"status: {addresses: [{type: InternalIP, address: 10.1.0.1}]}}",
		// The file "fail" makes one sync fail.
		"iptables-restore": "#!/bin/sh\ncase $* in *noflush*) rm fail 2>/dev/null && exit 4;; esac\nexec " + restore +
			` "$@"`,
	} {
		if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	r.sh("node", "sed -i '1i ---' kubeconfig node.yaml; ip link set lo up; ip route add default via 10.2.0.2; "+
		"sysctl -w net.ipv4.ip_forward=1; openssl genrsa -out key 2048")
	t.Cleanup(r.start("etcd --unsafe-no-fsync"))
	t.Cleanup(r.start("kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens " +
		"--service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=https://test " +
		"--service-cluster-ip-range=10.96.0.0/24"))
	r.await("the API server is ready", func() bool {
		time.Sleep(time.Second) // kubectl is expensive
		return r.command("node", "kubectl get service kubernetes && kubectl create -f node.yaml").Run() == nil
	})
	server := r.openIn("backend", func() (net.Conn, error) {
		return net.ListenUDP("udp4", &net.UDPAddr{Port: 8080})
	}).(*net.UDPConn)
	go func() {
		b := make([]byte, 16)
		for {
			n, from, err := server.ReadFromUDP(b)
			if err != nil {
				return
			}
			_, _ = server.WriteToUDP(b[:n], from) // the client notices a loss
		}
	}()
	return r
}

func (r *realNode) command(ns, script string) *exec.Cmd {
	c := exec.Command("ip", "netns", "exec", r.prefix+ns, "sh", "-ec", script)
	c.Dir = r.dir
	c.Env = []string{"HOME=" + r.dir, "KUBECONFIG=" + r.dir + "/kubeconfig", "PATH=" + r.dir + ":" + os.Getenv("PATH")}
	return c
}

func (r *realNode) sh(ns, script string) {
	r.t.Helper()
	if out, err := r.command(ns, script).CombinedOutput(); err != nil {
		r.t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func (r *realNode) start(command string) (stop func()) {
	c := r.command("node", "exec "+command)
	var log strings.Builder
	c.Stderr = &log
	if err := c.Start(); err != nil {
		r.t.Fatal(err)
	}
	t := r.t
	return func() {
		_ = c.Process.Kill() // it may have ended already
		_ = c.Wait()
		if text := log.String(); t.Failed() {
			t.Logf("%s: %s", command, text[max(0, len(text)-1500):])
		}
	}
}

// kubeProxy starts kube-proxy. The flags keep it from changing settings of the whole machine.
func (r *realNode) kubeProxy() (stop func()) {
	return r.start(r.program + " --kubeconfig=kubeconfig --hostname-override=n1 --proxy-mode=iptables " +
		"--conntrack-max-per-core=0 --oom-score-adj=0 --iptables-sync-period=" + realSyncPeriod.String())
}

func (r *realNode) apply(externalIP, endpoints string) {
	r.sh("node", fmt.Sprintf(`kubectl apply --server-side --validate=false -f - <<END
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.96.0.10, externalIPs: [%s], ports: [{port: 53, nodePort: 30053, protocol: UDP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: "", port: 8080, protocol: UDP}]
endpoints: [%s]
END`, externalIP, endpoints))
}

// openIn calls open in the network namespace ns, and closes the returned socket when the test ends.
func (r *realNode) openIn(ns string, open func() (net.Conn, error)) net.Conn {
	var c net.Conn
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		handle, err := netns.GetFromName(r.prefix + ns)
		if err == nil {
			defer handle.Close()
			err = netns.Set(handle)
		}
		if err == nil {
			c, err = open()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { c.Close() })
	return c
}

func (r *realNode) socket(to string) net.Conn {
	return r.openIn("client", func() (net.Conn, error) { return net.Dial("udp4", to) })
}

func (r *realNode) works(c net.Conn) bool {
	_ = c.SetDeadline(time.Now().Add(500 * time.Millisecond)) // the socket is open
	_, err := c.Write([]byte("ping"))
	if err == nil {
		_, err = c.Read(make([]byte, 16))
	}
	return err == nil
}

// expectStays checks that a flow keeps working, or keeps failing, for longer than a sync period.
func (r *realNode) expectStays(c net.Conn, works bool) {
	r.t.Helper()
	for end := time.Now().Add(realSyncPeriod + minSyncPeriod); time.Now().Before(end); {
		if r.works(c) != works {
			r.t.Fatalf("the flow to %s: want works=%t", c.RemoteAddr(), works)
		}
		time.Sleep(200 * time.Millisecond) // the pace of the client
	}
}

func (r *realNode) await(what string, done func() bool) {
	r.t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(end) {
			r.t.Fatalf("after a minute, still waiting until %s", what)
		}
	}
}
