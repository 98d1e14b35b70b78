package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/containernetworking/cni/pkg/types"
	current "github.com/containernetworking/cni/pkg/types/100"
	"github.com/containernetworking/cni/pkg/version"

	"towtank/agent/boundary"
	"towtank/agent/cnicall"
	"towtank/agent/shell"
)

// TestMain runs the plugin instead of the tests if the test binary is invoked as a CNI plugin.
func TestMain(m *testing.M) {
	if os.Getenv("CNI_COMMAND") != "" {
		main()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// The result of ADD has the CNI version of the network configuration, and the plugin accepts that result when it comes
// back as prevResult.
func TestResultsOfEveryVersion(t *testing.T) {
	pod := cnicall.Answer{
		HostInterface: "pod1", Ifname: "eth0", Netns: "/run/netns/pod", MAC: "0a:00:00:00:00:02",
		IPs:      []netip.Prefix{netip.MustParsePrefix("10.10.1.2/24"), netip.MustParsePrefix("fd00:10:1::2/64")},
		Gateways: []netip.Addr{netip.MustParseAddr("10.10.1.1"), netip.MustParseAddr("fd00:10:1::1")},
	}
	var got cnicall.Request
	agent := http.NewServeMux()
	agent.HandleFunc("POST /cni", func(w http.ResponseWriter, r *http.Request) {
		got = cnicall.Request{}
		if err := json.NewDecoder(r.Body).Decode(&got); err != nil {
			t.Error(err)
		}
		_ = json.NewEncoder(w).Encode(pod)
	})
	socket := filepath.Join(t.TempDir(), "cni.sock")
	end, err := shell.ServeLocal(socket, agent)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = end() }()

	for _, v := range []string{"0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"} {
		call := func(verb, prev string) []byte {
			t.Helper()
			c := exec.Command(os.Args[0])
			c.Env = []string{
				"CNI_COMMAND=" + verb, "CNI_CONTAINERID=c1", "CNI_NETNS=" + pod.Netns, "CNI_NETNS_OVERRIDE=1",
				"CNI_IFNAME=eth0", "CNI_PATH=/opt/cni/bin", "CNI_ARGS=K8S_POD_NAMESPACE=default;K8S_POD_NAME=a",
			}
			const conf = `{"cniVersion": %q, "name": "towtank", "type": "towtank-cni", "socket": %q%s}`
			c.Stdin = strings.NewReader(fmt.Sprintf(conf, v, socket, prev))
			out, err := c.Output()
			if err != nil {
				t.Fatalf("%s %s: %v: %s", v, verb, err, out)
			}
			if got.Command != verb || got.PodName != "a" {
				t.Errorf("%s %s: the agent was asked %+v", v, verb, got)
			}
			return out
		}
		out := call("ADD", "")
		r, err := version.NewResult(v, out)
		if err != nil {
			t.Fatalf("%s: %v: %s", v, err, out)
		}
		if !strings.Contains(string(out), fmt.Sprintf(`"cniVersion": %q`, v)) {
			t.Errorf("asked in %s, answered %s", v, out)
		}
		if all, err := current.GetResult(r); err != nil || len(all.IPs) != 2 || all.Interfaces[1].Mac != pod.MAC {
			t.Errorf("%s: %v: %s", v, err, out)
		}
		prev := `, "prevResult": ` + string(out)
		call("DEL", prev)
		if v < "0.4.0" {
			continue // CHECK came with 0.4.0
		}
		call("CHECK", prev)
		if got.Prev == nil || !slices.Equal(got.Prev.IPs, pod.IPs) || got.Prev.MAC != pod.MAC ||
			got.Prev.Netns != pod.Netns {
			t.Errorf("%s: CHECK with %s: the agent was told %+v", v, out, got.Prev)
		}
	}
}

// An IPAM plugin may return routes and DNS settings besides the address. The agent receives the routes, and the runtime
// receives both.
func TestRoutesAndDNSOfIPAMPlugin(t *testing.T) {
	dir := t.TempDir()
	ipam := `#!/bin/sh
echo '{"cniVersion": "1.0.0", "ips": [{"address": "10.50.0.7/24", "gateway": "10.50.0.1"}],
  "routes": [{"dst": "10.99.0.0/16", "gw": "10.50.0.254"}],
  "dns": {"nameservers": ["10.50.0.53"], "domain": "lab", "search": ["a.lab"], "options": ["ndots:2"]}}'
`
	if err := os.WriteFile(filepath.Join(dir, "giver"), []byte(ipam), 0o700); err != nil { //nolint:gosec // it is run
		t.Fatal(err)
	}
	agent := http.NewServeMux()
	agent.HandleFunc("POST /cni", func(w http.ResponseWriter, r *http.Request) {
		var got cnicall.Request
		if err := json.NewDecoder(r.Body).Decode(&got); err != nil || got.Given == nil {
			t.Errorf("the agent was asked %+v: %v", got, err)
			return
		}
		_ = json.NewEncoder(w).Encode(cnicall.Answer{HostInterface: "pod1", Ifname: "eth0", Netns: got.Netns,
			MAC: "0a:00:00:00:00:02", IPs: got.Given.IPs, Gateways: []netip.Addr{netip.MustParseAddr("10.10.1.1")},
			Routes: got.Given.Routes})
	})
	socket := filepath.Join(dir, "cni.sock")
	end, err := shell.ServeLocal(socket, agent)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = end() }()

	c := exec.Command(os.Args[0])
	c.Env = []string{
		"CNI_COMMAND=ADD", "CNI_CONTAINERID=c1", "CNI_NETNS=/run/netns/pod", "CNI_NETNS_OVERRIDE=1", "CNI_IFNAME=eth0",
		"CNI_PATH=" + dir,
	}
	c.Stdin = strings.NewReader(fmt.Sprintf(`{"cniVersion": "1.0.0", "name": "towtank", "type": "towtank-cni",
		"socket": %q, "ipam": {"type": "giver"}}`, socket))
	out, err := c.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var r current.Result
	if err := json.Unmarshal(out, &r); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	routes := []string{}
	for _, x := range r.Routes {
		routes = append(routes, x.Dst.String()+" via "+x.GW.String())
	}
	if !slices.Equal(routes, []string{"0.0.0.0/0 via 10.10.1.1", "10.99.0.0/16 via 10.50.0.254"}) {
		t.Errorf("the result has routes %v", routes)
	}
	dns := types.DNS{Nameservers: []string{"10.50.0.53"}, Domain: "lab", Search: []string{"a.lab"},
		Options: []string{"ndots:2"}}
	if !reflect.DeepEqual(r.DNS, dns) {
		t.Errorf("the result has DNS settings %+v", r.DNS)
	}
}

// An ADD waits while the agent is being replaced or has not started yet, because the kubelet retries a failed Pod only
// after 10 s. A STATUS blocks the runtime's status call, so it waits only briefly for a starting agent. A DEL does not
// wait, and other errors from the agent are returned at once.
func TestCallsWaitForAgent(t *testing.T) {
	away := cnicall.Answer{Code: boundary.CNITryAgainLater, Unheard: true}
	starting := cnicall.Answer{Code: boundary.CNIPluginNotAvailable}
	refused := cnicall.Answer{Code: boundary.CNIInvalidEnv}
	for _, c := range []struct {
		verb    boundary.CNIVerb
		answers []cnicall.Answer // the last answer repeats
		took    time.Duration
	}{
		{boundary.CNIDel, []cnicall.Answer{away}, 0},
		{boundary.CNIAdd, []cnicall.Answer{away, away, refused}, 2 * retryInterval},
		{boundary.CNIAdd, []cnicall.Answer{away}, addRetryTimeout},
		{boundary.CNIStatus, []cnicall.Answer{starting, starting, {}}, 2 * retryInterval},
		{boundary.CNIStatus, []cnicall.Answer{refused}, 0},
		{boundary.CNIStatus, []cnicall.Answer{away}, 0},
		{boundary.CNIStatus, []cnicall.Answer{starting}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			asked := 0
			got := callWithRetry(c.verb, func() *cnicall.Answer {
				asked++
				return &c.answers[min(asked, len(c.answers))-1]
			})
			if took := time.Since(began); got != &c.answers[len(c.answers)-1] || took != c.took {
				t.Errorf("%s, answered %+v: %+v after %s, want the last after %s", c.verb, c.answers, got, took, c.took)
			}
		})
	}
	missingSocket := filepath.Join(t.TempDir(), "cni.sock")
	if got := callAgent(missingSocket, cnicall.Request{}); got.Code != away.Code || !got.Unheard {
		t.Errorf("without an agent: %+v, want %+v", got, away)
	}
}

// The plugin starts once per call, and 100 times at once when a node comes back. Initialising a Kubernetes client would
// take most of the time that a Pod waits.
func TestStartsWithoutKubernetesClient(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", ".").Output()
	if err != nil {
		t.Fatal(err)
	}
	for p := range strings.FieldsSeq(string(out)) {
		for _, heavy := range []string{"k8s.io/client-go", "k8s.io/api/", "github.com/prometheus/"} {
			if strings.HasPrefix(p, heavy) {
				t.Fatalf("the plugin needs %s", p)
			}
		}
	}
}
