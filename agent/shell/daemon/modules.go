package daemon

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// The kernel loads a module when it is asked about it, and one that is built in has no file. So modules are looked for
// by netlink requests that change nothing.

// iptablesExtension is a match or a target of iptables.
type iptablesExtension struct {
	module, name string
	target       bool
}

// requiredExtensions are those in the rules of every node.
var requiredExtensions = []iptablesExtension{
	{"xt_addrtype", "addrtype", false}, {"xt_conntrack", "conntrack", false}, {"xt_mark", "mark", false},
	{"xt_set", "set", false}, {"xt_connmark", "CONNMARK", true}, {"xt_nat", "SNAT", true},
	{"xt_MASQUERADE", "MASQUERADE", true}, {"xt_multiport", "multiport", false},
}

// notrack keeps the kernel's tunnels out of conntrack.
var notrack = iptablesExtension{"xt_CT", "CT", true}

// check returns an error if the kernel does not have the extension.
func (e iptablesExtension) check() error {
	const get = unix.NFNL_SUBSYS_NFT_COMPAT << 8 // NFNL_MSG_COMPAT_GET
	r := nl.NewNetlinkRequest(get, 0)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_IPV4, Version: unix.NFNETLINK_V0})
	r.AddData(nl.NewRtAttr(unix.NFTA_COMPAT_NAME, nl.ZeroTerminated(e.name)))
	r.AddData(nl.NewRtAttr(unix.NFTA_COMPAT_REV, nl.BEUint32Attr(0)))
	kind := uint32(0)
	if e.target {
		kind = 1
	}
	r.AddData(nl.NewRtAttr(unix.NFTA_COMPAT_TYPE, nl.BEUint32Attr(kind)))
	r.Flags |= unix.NLM_F_ACK // the reply is marked as one of several, and no NLMSG_DONE follows
	switch _, err := r.Execute(unix.NETLINK_NETFILTER, 0); {
	case err == nil || errors.Is(err, unix.EPROTONOSUPPORT): // it has other revisions
		return nil
	case errors.Is(err, unix.ENOENT):
		return fmt.Errorf("the module %s is missing", e.module)
	case iptablesIsLegacy(): // which needs no nft_compat
		return nil
	default:
		return fmt.Errorf("the module nft_compat does not answer: %w", err)
	}
}

func iptablesIsLegacy() bool {
	version, err := exec.Command("iptables", "--version").Output()
	return err == nil && strings.Contains(string(version), "legacy")
}

// checkTunnelModule returns an error if the kernel has no devices of a kind, geneve or vxlan. It asks for one without the
// attributes that both require: a driver refuses that as invalid.
func checkTunnelModule(kind string) error {
	r := nl.NewNetlinkRequest(unix.RTM_NEWLINK, unix.NLM_F_CREATE|unix.NLM_F_EXCL|unix.NLM_F_ACK)
	r.AddData(nl.NewIfInfomsg(unix.AF_UNSPEC))
	info := nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
	info.AddRtAttr(nl.IFLA_INFO_KIND, nl.NonZeroTerminated(kind))
	r.AddData(info)
	switch _, err := r.Execute(unix.NETLINK_ROUTE, 0); {
	case err == nil || errors.Is(err, unix.EINVAL):
		return nil
	case errors.Is(err, unix.EOPNOTSUPP):
		return fmt.Errorf("the module %s is missing", kind)
	default:
		return fmt.Errorf("the module %s does not answer: %w", kind, err)
	}
}
