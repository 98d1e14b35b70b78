//go:build linux

package netns

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"golang.org/x/net/dns/dnsmessage"
)

const freshNames = `nodes n1 n2
external ext
pod kube-system/dns node=n2 app=dns
pod default/a node=n1
apply names.yaml
settle
host n1 : ip route add 198.18.0.0/16 via 172.18.0.101
probe default/a -> kube-system/dns expect ok
-- names.yaml --
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  clusterIP: 10.96.0.10
  selector: {app: dns}
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: out}
spec:
  tier: Admin
  priority: 5
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: default}}}
  egress:
  - {action: Accept, to: [{namespaces: {}}, {domainNames: ["*.allowed.example"]}]}
  - {action: Deny, to: [{networks: [0.0.0.0/0]}]}
`

// corefile answers the name 3-7.ZONE.example with 198.18.3.7, so each name has an address that no answer had before.
// In two zones, the address depends on the query's ID instead. Only one of them has a cache.
const corefile = `example {
  template IN A {
    match ^(?P<a>[0-9]+)-(?P<b>[0-9]+)[.]
    answer "{{ .Name }} 30 IN A 198.18.{{ .Group.a }}.{{ .Group.b }}"
  }
  template IN AAAA {
    rcode NOERROR
  }
}
(rotating) {
  template IN A {
    match ^(?P<a>[0-9]+)[.]
    answer "{{ .Name }} 30 IN A 198.18.{{ .Group.a }}.{{ len (printf \"%d\" .Message.Id) }}"
  }
}
cached.allowed.example {
  import rotating
  cache
}
uncached.allowed.example {
  import rotating
}
long.allowed.example {
  hosts DIR/hosts
}
`

// TestRealResolvers has glibc, Go and dig resolve 1,000 new names at CoreDNS, and connect at once. The Pod's kernel
// counts retransmissions, so the verdict does not depend on how fast the machine is, up to TCP's first second.
func TestRealResolvers(t *testing.T) {
	coreDNS := os.Getenv("TOWTANK_COREDNS")
	if coreDNS == "" {
		t.Skip("part of make test-nodes COREDNS=coredns") // that needs CoreDNS and dig
	}
	g := NewWithT(t)
	c := nodesOf(t, freshNames)
	dir := t.TempDir()
	config := strings.ReplaceAll(corefile, "DIR", dir)
	g.Expect(os.WriteFile(filepath.Join(dir, "Corefile"), []byte(config), 0o600)).To(Succeed())
	g.Expect(os.WriteFile(filepath.Join(dir, "resolv.conf"), []byte("nameserver 10.96.0.10\n"), 0o600)).To(Succeed())
	var hosts []byte
	for i := range 250 {
		hosts = fmt.Appendf(hosts, "198.18.8.%d long.allowed.example\n", 1+i)
	}
	g.Expect(os.WriteFile(filepath.Join(dir, "hosts"), hosts, 0o600)).To(Succeed())
	server, err := podOf(t, c, "kube-system/dns").space.Start(nil, nil, nil, coreDNS, "-conf", dir+"/Corefile")
	g.Expect(err).NotTo(HaveOccurred())
	defer server.Kill()
	_, err = c.external("ext").space.Run("ip", "route", "add", "local", "198.18.0.0/16", "dev", "lo")
	g.Expect(err).NotTo(HaveOccurred())

	pod := podOf(t, c, "default/a").space
	shell := func(script string) (string, error) { // bash resolves /dev/tcp/NAME with glibc
		return pod.Run("unshare", "--mount", "timeout", "300", "bash", "-ec",
			"mount --bind "+dir+"/resolv.conf /etc/resolv.conf\n"+script)
	}
	dial := func(network, address string, within time.Duration) (conn net.Conn, err error) {
		err = pod.Do(func() error {
			conn, err = net.DialTimeout(network, address, within)
			return err
		})
		return conn, err
	}
	resolver := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
		return dial(network, "10.96.0.10:53", time.Minute)
	}}
	byGo := func(name string, within time.Duration) error {
		addresses, err := resolver.LookupHost(t.Context(), name+".")
		g.Expect(err).NotTo(HaveOccurred(), server.Log.String())
		conn, err := dial("tcp", addresses[0]+":8080", within)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	counter := func(file, group, name string) string {
		out, err := pod.Run("grep", "^"+group+":", "/proc/net/"+file)
		g.Expect(err).NotTo(HaveOccurred())
		names, values, _ := strings.Cut(out, "\n")
		return strings.Fields(values)[slices.Index(strings.Fields(names), name)]
	}
	retransmitted := func() string { return counter("netstat", "TcpExt", "TCPSynRetrans") }
	g.Eventually(shell, time.Minute).WithArguments("dig +short 0-1.other.example").Should(Equal("198.18.0.1\n"))

	g.Expect(shell(`for name in {1,2}-{1..200}; do : <>/dev/tcp/$name.allowed.example/8080; done`)).To(BeEmpty())
	for i := range 400 {
		g.Expect(byGo(fmt.Sprintf("%d-%d.allowed.example", 3+i/200, 1+i%200), time.Minute)).To(Succeed())
	}
	resets := counter("snmp", "Tcp", "OutRsts")
	g.Expect(shell(`for name in 5-{1..200}; do : <>/dev/tcp/$(dig +tcp +short $name.allowed.example)/8080; done`)).
		To(BeEmpty())
	g.Expect(counter("snmp", "Tcp", "OutRsts")).To(Equal(resets), "the Pod has received segments for the agent")
	const connect = `connect() {
		for a in $(dig +tcp +short +qid=1234 "$@"); do : <>/dev/tcp/$a/8080; echo $a; done
	}; `
	g.Expect(shell(connect + "connect long.allowed.example | wc -l")).To(Equal("250\n"))
	g.Expect(shell(connect + "connect {20..59}.cached.allowed.example +keepopen | wc -l")).To(Equal("40\n"))
	g.Expect(shell(connect + "connect 10.cached.allowed.example +dnssec")).To(Equal("198.18.10.4\n"))
	g.Expect(shell(connect + "connect 11.cached.allowed.example +cd")).To(Equal("198.18.11.4\n"))
	g.Expect(retransmitted()).To(Equal("0"))

	// New names work while the Pod gets almost as many replies as the default of domainRepliesPerSecond allows.
	busy, err := dial("udp", "10.96.0.10:53", time.Minute)
	g.Expect(err).NotTo(HaveOccurred())
	stop := keepLookingUp(t, busy, 2400)
	for i := range 200 {
		time.Sleep(25 * time.Millisecond) // five seconds outlast the meter's burst
		g.Expect(byGo(fmt.Sprintf("60-%d.allowed.example", 1+i), 10*time.Second)).To(Succeed())
	}
	g.Expect(stop()).To(BeNumerically(">", 20000), "replies beside these lookups")

	// Without a cache, the agent gets another address than the Pod, and allows neither.
	g.Expect(shell("dig +tcp +short +qid=1234 12.uncached.allowed.example")).To(Equal("198.18.12.4\n"))
	for _, address := range []string{"198.18.12.4:8080", "198.18.12.1:8080"} {
		g.Expect(dial("tcp", address, 500*time.Millisecond)).Error().To(MatchError(os.IsTimeout, "a timeout"))
	}

	// This shows that the policy is in force, and that the kernel does count.
	g.Expect(byGo("6-1.other.example", 2500*time.Millisecond)).To(MatchError(os.IsTimeout, "a timeout"))
	g.Expect(retransmitted()).NotTo(Equal("0"))

	g.Expect(c.agentOp("n1", "kill")).To(Succeed())
	g.Expect(shell("getent ahostsv4 7-1.allowed.example")).To(HavePrefix("198.18.7.1 "))
	g.Expect(shell("dig +tcp +short 7-2.allowed.example")).To(Equal("198.18.7.2\n"))
	g.Expect(byGo("4-200.allowed.example", time.Minute)).To(Succeed())
}

// keepLookingUp asks for the A and AAAA records of 100 allowed names, at a steady rate. The function that it returns
// ends that, and returns the number of replies.
func keepLookingUp(t *testing.T, resolver net.Conn, lookupsPerSecond int) (stop func() int) {
	var all sync.WaitGroup
	var replies int
	all.Go(func() {
		for buffer := make([]byte, 512); ; replies++ {
			if _, err := resolver.Read(buffer); err != nil {
				return
			}
		}
	})
	all.Go(func() {
		began := time.Now()
		for i := 0; ; i++ {
			// The queries keep a steady rate.
			time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / time.Duration(lookupsPerSecond))))
			name := dnsmessage.MustNewName(fmt.Sprintf("61-%d.allowed.example.", i%100))
			for _, kind := range []dnsmessage.Type{dnsmessage.TypeA, dnsmessage.TypeAAAA} {
				query := dnsmessage.Message{Header: dnsmessage.Header{ID: uint16(i)},
					Questions: []dnsmessage.Question{{Name: name, Type: kind, Class: dnsmessage.ClassINET}}}
				packed, err := query.Pack()
				if err == nil {
					_, err = resolver.Write(packed)
				}
				if err != nil {
					return
				}
			}
		}
	})
	stop = func() int {
		_ = resolver.Close()
		all.Wait()
		return replies
	}
	t.Cleanup(func() { stop() })
	return stop
}
