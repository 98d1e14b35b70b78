package daemon

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// This file detects kernel modules with netlink requests that change nothing. Looking for files would not work, because
// a built-in module has none. The request also makes the kernel load the module on demand.

// iptablesExtension is an iptables match or target, with the kernel module that provides it.
type iptablesExtension struct {
	module, name string
	target       bool
}

// requiredExtensions are the iptables extensions that the agent's rules use on every node.
var requiredExtensions = []iptablesExtension{
	{"xt_addrtype", "addrtype", false}, {"xt_conntrack", "conntrack", false}, {"xt_mark", "mark", false},
	{"xt_set", "set", false}, {"xt_connmark", "CONNMARK", true}, {"xt_nat", "SNAT", true},
	{"xt_MASQUERADE", "MASQUERADE", true}, {"xt_multiport", "multiport", false},
}

// notrack is the iptables target that exempts the tunnel traffic of the kernel datapath from conntrack.
var notrack = iptablesExtension{"xt_CT", "CT", true}

// check returns an error if the kernel reports that it lacks the extension. If the module nft_compat does not answer,
// check returns an error too, unless the node uses legacy iptables.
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
	r.Flags |= unix.NLM_F_ACK // the reply is marked as multipart, but no NLMSG_DONE follows
	switch _, err := r.Execute(unix.NETLINK_NETFILTER, 0); {
	case err == nil || errors.Is(err, unix.EPROTONOSUPPORT): // it exists, but not in revision 0
		return nil
	case errors.Is(err, unix.ENOENT):
		return fmt.Errorf("the module %s is missing", e.module)
	case iptablesIsLegacy(): // legacy iptables does not need nft_compat
		return nil
	default:
		return fmt.Errorf("the module nft_compat does not answer: %w", err)
	}
}

func iptablesIsLegacy() bool {
	version, err := exec.Command("iptables", "--version").Output()
	return err == nil && strings.Contains(string(version), "legacy")
}

// checkTunnelModule returns an error if the kernel does not support links of the given kind, geneve or vxlan. It
// requests a link without the mandatory attributes, so nothing is created: EINVAL shows that the driver exists.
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
