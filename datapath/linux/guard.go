//go:build linux

package linux

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// A link guard is a separate nftables table (family netdev) whose ingress chain drops every packet that one link
// receives. AF_PACKET readers, such as the OVS userspace datapath, see the packets before they are dropped. With that
// datapath, every Pod's link has a guard.
//
// This file uses netlink directly. The nft program reads all tables before it adds one, which takes half a minute if
// 100 Pods start at once.

// guardTablePrefix starts the name of a guard: an nftables table that drops every packet that one link receives. The
// link's name follows the prefix.
const guardTablePrefix = "towtank-guard-"

// guardPriority is the hook priority of a link's guard, the nftables ingress chain that drops every packet from that
// link. The number is low so that the chain runs before other programs' chains.
const guardPriority = -500

// nfDrop is NF_DROP of linux/netfilter.h.
const nfDrop = 0

// guardedLinks returns the names of the links that have a guard: an nftables table that drops every packet that the
// link receives. It uses netlink, because "nft list tables" also reads all rules.
func guardedLinks() (map[string]bool, error) {
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, unix.NLM_F_DUMP)
	req.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_NETDEV, Version: unix.NFNETLINK_V0})
	tables, err := req.Execute(unix.NETLINK_NETFILTER, 0)
	if err != nil {
		return nil, fmt.Errorf("listing the tables of nftables: %w", err)
	}
	out := map[string]bool{}
	for _, table := range tables {
		attrs, err := nl.ParseRouteAttrAsMap(table[nl.SizeofNfgenmsg:])
		if err != nil {
			return nil, fmt.Errorf("listing the tables of nftables: %w", err)
		}
		name := unix.ByteSliceToString(attrs[unix.NFTA_TABLE_NAME].Value)
		if link, ok := strings.CutPrefix(name, guardTablePrefix); ok {
			out[link] = true
		}
	}
	return out, nil
}

// sweepBatchSize is the largest number of stale nftables tables that sweepGuards deletes in one transaction. The number
// is limited because the kernel's replies must fit into the socket buffer.
const sweepBatchSize = 50

// sweepGuards deletes the guards of links that no longer exist. A guard is an nftables table that drops every packet
// that one link receives. guardedNames holds the link names that have a guard, and existingLinks holds all links of the
// node.
//
// Nothing else would delete such a guard. A veth disappears with its Pod's namespace, and the agent does not request
// the deletion of a link that is already gone.
func sweepGuards(guardedNames map[string]bool, existingLinks []netlink.Link) {
	left := maps.Clone(guardedNames)
	for _, l := range existingLinks {
		delete(left, l.Attrs().Name)
	}
	var messages [][]byte
	for link := range left {
		table := nl.NewRtAttr(unix.NFTA_TABLE_NAME, nl.ZeroTerminated(guardTablePrefix+link))
		messages = append(messages, nftMessage(unix.NFT_MSG_DELTABLE, table))
	}
	for chunk := range slices.Chunk(messages, sweepBatchSize) {
		_ = nftCommit(chunk...) // an error must not block the node; the next audit tries again
	}
}

// setGuard adds or removes a link's guard: an nftables table that drops every packet that the link receives. It works
// in the network namespace of the calling thread.
//
// setGuard first checks whether the guard exists, to avoid a needless deletion. After a transaction that deletes
// something or fails, the kernel waits for all CPUs. That wait takes longer than all other steps of a Pod's setup.
func setGuard(link string, on bool) error {
	name := nl.ZeroTerminated(guardTablePrefix + link)
	table := nl.NewRtAttr(unix.NFTA_TABLE_NAME, name)
	var messages [][]byte
	exists, err := hasTable(table)
	if exists { // even if on is set: a table left from an earlier link of this name may drop nothing
		messages = append(messages, nftMessage(unix.NFT_MSG_DELTABLE, table))
	}
	if on {
		messages = append(messages, nftMessage(unix.NFT_MSG_NEWTABLE, table), guardChain(name, link))
	}
	if err == nil && len(messages) > 0 {
		err = nftCommit(messages...)
	}
	if err != nil {
		return fmt.Errorf("guard of %s: %w", link, err)
	}
	return nil
}

// hasTable reports whether nftables has a table in the netdev family with the given name attribute.
func hasTable(name *nl.RtAttr) (bool, error) {
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, 0)
	req.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_NETDEV, Version: unix.NFNETLINK_V0})
	req.AddData(name)
	_, err := req.Execute(unix.NETLINK_NETFILTER, 0)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EINVAL) { // EINVAL: the kernel has no nftables
		return false, nil
	}
	return err == nil, err
}

// guardChain returns the netlink message that creates an nftables ingress chain. The chain drops every packet that the
// given link receives. The parameter table is the zero-terminated name of the chain's table.
func guardChain(table []byte, link string) []byte {
	hook := nl.NewRtAttr(unix.NFTA_CHAIN_HOOK|unix.NLA_F_NESTED, nil)
	hook.AddRtAttr(unix.NFTA_HOOK_HOOKNUM, bigEndian32(unix.NF_NETDEV_INGRESS))
	hook.AddRtAttr(unix.NFTA_HOOK_PRIORITY, bigEndian32(guardPriority))
	hook.AddRtAttr(unix.NFTA_HOOK_DEV, nl.ZeroTerminated(link))
	return nftMessage(unix.NFT_MSG_NEWCHAIN,
		nl.NewRtAttr(unix.NFTA_CHAIN_TABLE, table), nl.NewRtAttr(unix.NFTA_CHAIN_NAME, nl.ZeroTerminated("ingress")),
		hook, nl.NewRtAttr(unix.NFTA_CHAIN_POLICY, bigEndian32(nfDrop)),
		nl.NewRtAttr(unix.NFTA_CHAIN_TYPE, nl.ZeroTerminated("filter")))
}

func bigEndian32(v int32) []byte { return binary.BigEndian.AppendUint32(nil, uint32(v)) }

// nftMessage returns an nftables netlink message for the netdev family that requests an acknowledgement.
func nftMessage(msgType int, attrs ...*nl.RtAttr) []byte {
	body := []byte{unix.NFPROTO_NETDEV, unix.NFNETLINK_V0, 0, 0}
	for _, a := range attrs {
		body = append(body, a.Serialize()...)
	}
	return netlinkMessage(unix.NFNL_SUBSYS_NFTABLES<<8|msgType, unix.NLM_F_CREATE|unix.NLM_F_ACK, body)
}

func netlinkMessage(msgType, flags int, body []byte) []byte {
	b := binary.NativeEndian.AppendUint32(nil, uint32(unix.SizeofNlMsghdr+len(body)))
	b = binary.NativeEndian.AppendUint16(b, uint16(msgType))
	b = binary.NativeEndian.AppendUint16(b, uint16(flags|unix.NLM_F_REQUEST))
	return append(append(b, 0, 0, 0, 0, 0, 0, 0, 0), body...) // any sequence number, any port
}

// nftCommit sends messages to nftables as one transaction. It returns the error of the first message that the kernel
// rejects.
func nftCommit(messages ...[]byte) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // the kernel has answered
	limit := unix.NsecToTimeval(commandTimeout.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit); err != nil {
		return err
	}
	batchHeader := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}
	batch := netlinkMessage(unix.NFNL_MSG_BATCH_BEGIN, 0, batchHeader)
	for _, m := range messages {
		batch = append(batch, m...)
	}
	batch = append(batch, netlinkMessage(unix.NFNL_MSG_BATCH_END, 0, batchHeader)...)
	if err := unix.Sendto(fd, batch, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return err
	}
	buffer := make([]byte, unix.Getpagesize())
	for acks := 0; acks < len(messages); {
		n, _, err := unix.Recvfrom(fd, buffer, 0)
		if err != nil {
			return err
		}
		for b := buffer[:n]; len(b) >= unix.SizeofNlMsgerr; acks++ {
			if e := int32(binary.NativeEndian.Uint32(b[unix.SizeofNlMsghdr:])); e != 0 {
				return unix.Errno(-e)
			}
			size := int(binary.NativeEndian.Uint32(b))
			b = b[min(max((size+3)&^3, unix.SizeofNlMsgerr), len(b)):]
		}
	}
	return nil
}
