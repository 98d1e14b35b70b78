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

// A guard is an nftables table (family netdev) of its own for one link, whose chain drops all that the link receives.
// Readers of AF_PACKET, such as the userspace datapath, get it before. Every Pod has one there. The program nft reads
// all tables before it adds one, so that 100 Pods at once took half a minute: this asks the kernel itself.

// guardTablePrefix begins the name of such a table.
const guardTablePrefix = "towtank-guard-"

// guardPriority is before all that others have there.
const guardPriority = -500

// nfDrop is NF_DROP of linux/netfilter.h.
const nfDrop = 0

// guardedLinks returns the links that have a guard. It asks the kernel, because nft list tables reads all rules too.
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
		if link, ok := strings.CutPrefix(unix.ByteSliceToString(attrs[unix.NFTA_TABLE_NAME].Value), guardTablePrefix); ok {
			out[link] = true
		}
	}
	return out, nil
}

// sweepBatchSize is how many guards one transaction removes: the kernel's answers have to fit into the socket.
const sweepBatchSize = 50

// sweepGuards removes the guards of links that are gone. A veth goes with the namespace of its Pod, and no op
// deletes a link that a dump has shown to be gone.
func sweepGuards(guarded map[string]bool, links []netlink.Link) {
	left := maps.Clone(guarded)
	for _, l := range links {
		delete(left, l.Attrs().Name)
	}
	var messages [][]byte
	for link := range left {
		table := nl.NewRtAttr(unix.NFTA_TABLE_NAME, nl.ZeroTerminated(guardTablePrefix+link))
		messages = append(messages, nftMessage(unix.NFT_MSG_DELTABLE, table))
	}
	for chunk := range slices.Chunk(messages, sweepBatchSize) {
		_ = nftCommit(chunk...) // no reason to hold up the node: the next audit finds them again
	}
}

// setGuard adds or removes the guard of a link, in the namespace of the thread. It looks first whether there is one.
// After a transaction that removes something, or fails, the kernel waits for all processors. That takes longer than all
// else that a new Pod needs.
func setGuard(link string, on bool) error {
	name := nl.ZeroTerminated(guardTablePrefix + link)
	table := nl.NewRtAttr(unix.NFTA_TABLE_NAME, name)
	var messages [][]byte
	exists, err := hasTable(table)
	if exists { // also if one is wanted: it may be left of an earlier link of that name, and guard nothing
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

// hasTable reports whether the family netdev has a table of a name.
func hasTable(name *nl.RtAttr) (bool, error) {
	req := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETTABLE, 0)
	req.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_NETDEV, Version: unix.NFNETLINK_V0})
	req.AddData(name)
	_, err := req.Execute(unix.NETLINK_NETFILTER, 0)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EINVAL) { // the second from a kernel without nftables
		return false, nil
	}
	return err == nil, err
}

// guardChain is the message that makes the chain of a guard.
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

// nftMessage is a message about the family netdev.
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

// nftCommit sends messages as one transaction and returns what the kernel says to the first that it refuses.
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
