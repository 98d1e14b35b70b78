//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	current "github.com/containernetworking/cni/pkg/types/100"

	"towtank/agent/cnicall"
	"towtank/agent/shell"
	"towtank/e2e/machine/namespace"
)

// Some plugins omit the MAC address, the host's end of the interface and the next hops from their result. towtank-cni
// looks them up, passes them to the agent, and completes the result.
func TestIncompletePrevResult(t *testing.T) {
	if err := namespace.Available(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
	node := fmt.Sprintf("towtank-cni-%d-node", os.Getpid())
	pod := fmt.Sprintf("towtank-cni-%d-pod", os.Getpid())
	run := func(args ...string) {
		t.Helper()
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	for _, ns := range []string{node, pod} {
		if err := namespace.Add(ns); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := namespace.Delete(ns); err != nil {
				t.Error(err)
			}
		})
	}
	run("ip", "-n", node, "link", "add", "cloud1", "type", "veth", "peer", "name", "eth0",
		"address", "0a:00:00:00:00:07", "netns", pod)
	run("ip", "-n", pod, "link", "set", "eth0", "up")
	run("ip", "-n", pod, "address", "add", "192.168.50.2/32", "dev", "eth0")
	run("ip", "-n", pod, "route", "add", "default", "via", "169.254.1.1", "dev", "eth0", "onlink")
	run("ip", "-n", pod, "-6", "route", "add", "default", "via", "fe80::1", "dev", "eth0")

	var got cnicall.Request
	agent := http.NewServeMux()
	agent.HandleFunc("POST /cni", func(w http.ResponseWriter, r *http.Request) {
		if err := json.NewDecoder(r.Body).Decode(&got); err != nil {
			t.Error(err)
		}
		_ = json.NewEncoder(w).Encode(cnicall.Answer{})
	})
	socket := filepath.Join(t.TempDir(), "cni.sock")
	end, err := shell.ServeLocal(socket, agent)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = end() }()

	call := func(ipam string) (*current.Result, string) {
		c := exec.Command("ip", "netns", "exec", node, os.Args[0])
		c.Env = append(os.Environ(), "CNI_COMMAND=ADD", "CNI_CONTAINERID=c1", "CNI_NETNS=/run/netns/"+pod,
			"CNI_IFNAME=eth0", "CNI_PATH=/opt/cni/bin")
		conf := fmt.Sprintf(`{"cniVersion": "1.0.0", "name": "x", "type": "towtank-cni", "socket": %q%s,
			"prevResult": {"cniVersion": "1.0.0", "interfaces": [{"name": "eth0", "sandbox": "/run/netns/%s"}],
			"ips": [{"interface": 0, "address": "192.168.50.2/32"}]}}`, socket, ipam, pod)
		c.Stdin = strings.NewReader(conf)
		out, err := c.Output()
		if err != nil {
			return nil, string(out)
		}
		r, err := current.NewResult(out)
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return r.(*current.Result), ""
	}
	r, failure := call("")
	if failure != "" {
		t.Fatal(failure)
	}
	if p := got.Prev; p == nil || p.HostInterface != "cloud1" || p.MAC != "0a:00:00:00:00:07" || len(p.IPs) != 1 ||
		!slices.Equal(p.Gateways, []netip.Addr{netip.MustParseAddr("169.254.1.1"), netip.MustParseAddr("fe80::1")}) {
		t.Errorf("the agent was told %+v", got.Prev)
	}
	if len(r.Interfaces) != 2 || r.Interfaces[0].Mac != "0a:00:00:00:00:07" || r.Interfaces[1].Name != "cloud1" {
		t.Errorf("the result has %v", r.Interfaces)
	}
	// A veth whose host end is in a Linux bridge is rejected, whichever host device the result names.
	run("ip", "-n", node, "link", "add", "cni0", "type", "bridge")
	run("ip", "-n", node, "link", "set", "cloud1", "master", "cni0")
	if _, failure := call(""); !strings.Contains(failure, "found cloud1, the host's end of eth0, in bridge cni0") {
		t.Errorf("an interface in a bridge is taken: %s", failure)
	}
	// An interface without its own peer on the node, such as a macvlan, is rejected: its parent is the uplink.
	run("ip", "-n", node, "link", "del", "cloud1")
	run("ip", "-n", pod, "link", "add", "eth0", "type", "bridge")
	if _, failure := call(""); !strings.Contains(failure, "found eth0 of type bridge, allowed: veth") {
		t.Errorf("an interface without an end on the node is taken: %s", failure)
	}
	if _, failure := call(`, "ipam": {"type": "static"}`); !strings.Contains(failure, "chained after another plugin") {
		t.Errorf("addresses are given twice: %s", failure)
	}
}
