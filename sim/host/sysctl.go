package host

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"towtank/sim/netfilter"
)

// The modelled sysctls, with their defaults. Some have no effect in the model, and exist only because agents and users
// set them.
var (
	// linkSettings are the per-link sysctls of each family: net.ipv4.conf.LINK.* and net.ipv6.conf.LINK.*.
	linkSettings = [2]map[string]int{
		{
			"rp_filter": 0, "arp_ignore": 0, "arp_announce": 0, "arp_accept": 0, "promote_secondaries": 0,
			"forwarding": 0,
			"proxy_arp":  0, "accept_local": 0, "src_valid_mark": 0, "route_localnet": 0, "send_redirects": 1,
			"accept_redirects": 1,
			"log_martians":     0, "arp_notify": 0, proxyDelay: 80,
		},
		{"forwarding": 0, "proxy_ndp": 0, "accept_dad": 1, "dad_transmits": 1, "accept_ra": 1, "autoconf": 1,
			"accept_redirects": 1, "keep_addr_on_down": 0, proxyDelay: 80},
	}
	// globalSettings are the remaining sysctls, except for the conntrack timeouts in netfilter.DefaultTimeouts.
	globalSettings = map[string]int{
		"net.ipv4.ip_forward":                       0,
		"net.ipv4.ip_nonlocal_bind":                 0,
		"net.ipv6.ip_nonlocal_bind":                 0,
		"net.netfilter.nf_conntrack_tcp_loose":      1,
		"net.netfilter.nf_conntrack_tcp_be_liberal": 0,
		"net.netfilter.nf_conntrack_max":            262144,
		"net.netfilter.nf_conntrack_buckets":        262144,
	}
)

// proxyDelay names the only modelled per-link sysctl that is under net.ipv*.neigh instead of net.ipv*.conf.
const proxyDelay = "proxy_delay"

func directoryOf(setting string) string {
	if setting == proxyDelay {
		return "neigh"
	}
	return "conf"
}

func (n *Netns) bootSysctls() {
	n.conf = maps.Clone(globalSettings)
	//determinism:ignore each is copied by itself
	for name, seconds := range netfilter.DefaultTimeouts {
		n.conf[string(name)] = seconds
	}
	n.linkConfByScope = map[string]map[string]int{}
	for i, f := range []string{"4", "6"} {
		n.linkConfByScope[f+"/all"] = maps.Clone(linkSettings[i])
		n.linkConfByScope[f+"/default"] = maps.Clone(linkSettings[i])
	}
}

// confMax returns the effective value of a per-link sysctl, such as rp_filter, on the link l. That is the larger of the
// link's own value and the value for "all". The kernel combines the two this way for rp_filter, arp_ignore and
// arp_announce. For boolean sysctls, it amounts to a logical OR.
func (n *Netns) confMax(l *Link, family int, setting string) int {
	all := n.linkConfByScope["4/all"]
	if family == ipv6 {
		all = n.linkConfByScope["6/all"]
	}
	return max(all[setting], l.conf[family][setting])
}

// locateSysctl returns the map that stores the named sysctl, and the sysctl's key in that map.
func (n *Netns) locateSysctl(name string) (m map[string]int, key string, err error) {
	name = strings.TrimSpace(name)
	if _, ok := n.conf[name]; ok {
		return n.conf, name, nil
	}
	bad := fmt.Errorf("sysctl: cannot stat /proc/sys/%s: no such setting, or not modelled",
		strings.NewReplacer(".", "/", "/", ".").Replace(name))
	w := strings.Split(name, ".")
	if len(w) != 5 || w[0] != "net" || (w[1] != "ipv4" && w[1] != "ipv6") || w[2] != directoryOf(w[4]) {
		return nil, "", bad
	}
	family := int(w[1][3]-'4') / 2
	switch link := strings.ReplaceAll(w[3], "/", "."); link {
	case "all", "default":
		m = n.linkConfByScope[w[1][3:]+"/"+link]
	default:
		if n.links[link] == nil {
			return nil, "", fmt.Errorf("sysctl %s: %w", name, errNoDevice(link))
		}
		m = n.links[link].conf[family]
	}
	if _, ok := m[w[4]]; !ok {
		return nil, "", bad
	}
	return m, w[4], nil
}

// Sysctl returns the value of the named sysctl, or an error if it is not modelled.
func (n *Netns) Sysctl(name string) (string, error) {
	m, key, err := n.locateSysctl(name)
	if err != nil {
		return "", err
	}
	return strconv.Itoa(m[key]), nil
}

// SetSysctl sets the named sysctl to a non-negative integer. As in Linux, net.ipv4.conf.all.forwarding is an alias of
// net.ipv4.ip_forward. Setting either of them, or net.ipv6.conf.all.forwarding, sets that family's forwarding on every
// link.
func (n *Netns) SetSysctl(name, value string) error {
	m, key, err := n.locateSysctl(name)
	if err != nil {
		return err
	}
	v, err := strconv.Atoi(strings.TrimSpace(value))
	if err != nil || v < 0 {
		return fmt.Errorf("sysctl %s: value %q: want a number from 0 up", name, value)
	}
	m[key] = v
	switch name {
	case "net.ipv4.ip_forward", "net.ipv4.conf.all.forwarding":
		n.setForwarding(ipv4, v)
	case "net.ipv6.conf.all.forwarding":
		n.setForwarding(ipv6, v)
	}
	return nil
}

func (n *Netns) setForwarding(family, v int) {
	f := []string{"4", "6"}[family]
	n.linkConfByScope[f+"/all"]["forwarding"] = v
	n.linkConfByScope[f+"/default"]["forwarding"] = v
	for _, l := range n.byIndex {
		l.conf[family]["forwarding"] = v
	}
	if family == ipv4 {
		n.conf["net.ipv4.ip_forward"] = v
	}
}

// sysctlNames returns the sorted names of all sysctls, including the per-link ones.
func (n *Netns) sysctlNames() []string {
	names := slices.Sorted(maps.Keys(n.conf))
	for i, f := range []string{"ipv4", "ipv6"} {
		links := []string{"all", "default"}
		for _, l := range n.byIndex {
			links = append(links, strings.ReplaceAll(l.name, ".", "/"))
		}
		for _, l := range links {
			for k := range linkSettings[i] {
				names = append(names, "net."+f+"."+directoryOf(k)+"."+l+"."+k)
			}
		}
	}
	slices.Sort(names)
	return names
}
