//go:build linux

package prereq

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	"towtank/e2e/machine/space"
	"towtank/lib/cleanup"
)

// Feature is a kernel feature that tests on real nodes can probe for.
type Feature struct {
	Name string
	// Probe returns nil if the kernel has the feature. Its first call needs root, and may load a module.
	Probe func() error
}

// These are the kernel features that only some tests need.
var (
	KernelDatapath = newFeature("the openvswitch module", "ovs-dpctl add-dp probe")
	VLAN           = newFeature("VLAN devices", addVeth, "ip link add vlan7 link veth0 type vlan id 7")
	WireGuard      = newFeature("WireGuard devices", "ip link add wg0 type wireguard")
)

// requiredFeatures are the features that every node needs.
var requiredFeatures = []Feature{
	newFeature("veth devices", addVeth),
	newFeature("bridges", "ip link add br0 type bridge"),
	newFeature("tap devices", "ip tuntap add tap0 mode tap"),
	newFeature("IPv6", "ip address add fd00::1/128 dev lo"),
	newFeature("nftables", "nft add table netdev probe"),
	newFeature("iptables with NAT", "iptables -w -t nat -A POSTROUTING -j MASQUERADE"),
	newFeature("ipset", "ipset create probe hash:net"),
}

const addVeth = "ip link add veth0 type veth peer name veth1"

// MissingFeatures returns the features that every node needs, and that the kernel lacks.
func MissingFeatures() []Missing {
	if err := tryInNamespace(nil); err != nil {
		return []Missing{{Description: "network namespaces: " + err.Error()}}
	}
	var missing []Missing
	for _, f := range requiredFeatures {
		if err := f.Probe(); err != nil {
			missing = append(missing, Missing{Description: fmt.Sprintf("a kernel with %s: %v", f.Name, err)})
		}
	}
	return missing
}

// newFeature returns a kernel Feature whose probe runs the given commands in a scratch network namespace. The kernel
// has the feature if all commands succeed. This also detects a feature that is built into the kernel, or whose module
// is not loaded yet.
func newFeature(name string, commands ...string) Feature {
	return Feature{Name: name, Probe: sync.OnceValue(func() error { return tryInNamespace(commands) })}
}

// probes counts the scratch namespaces of this process.
var probes atomic.Uint64

// tryInNamespace runs commands in a scratch network namespace.
func tryInNamespace(commands []string) error {
	scratch, err := space.New(fmt.Sprintf("%sprobe%d", cleanup.Prefix(os.Getpid()), probes.Add(1)))
	if err != nil {
		return err
	}
	defer scratch.Close()
	return scratch.Do(func() error {
		for _, command := range commands {
			if err := space.Command("", strings.Fields(command)...); err != nil {
				return err
			}
		}
		return nil
	})
}
