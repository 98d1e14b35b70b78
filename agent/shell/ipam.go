package shell

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"

	cnitypes "github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/plugins/plugins/ipam/host-local/backend/allocator"
	"github.com/containernetworking/plugins/plugins/ipam/host-local/backend/disk"

	"towtank/agent/boundary"
	"towtank/agent/config"
)

// ipamNetworkName is the CNI network name under which host-local stores its allocations.
const ipamNetworkName = "towtank"

// IPAM implements boundary.IPAM with the library of the host-local CNI plugin. The files of host-local are the only
// record of the allocations.
type IPAM struct {
	q     *Queue
	dir   string
	cidrs []netip.Prefix
	mu    sync.Mutex // host-local's lock is per process
}

// NewIPAM returns an IPAM that allocates from the given Pod CIDRs. It keeps its files in dir, which corresponds to the
// dataDir of the host-local CNI plugin.
func NewIPAM(q *Queue, dir string, cidrs []netip.Prefix) *IPAM {
	return &IPAM{q: q, dir: dir, cidrs: cidrs}
}

func rangeSet(c netip.Prefix) (*allocator.RangeSet, error) {
	subnet := net.IPNet{IP: c.Masked().Addr().AsSlice(), Mask: net.CIDRMask(c.Bits(), c.Addr().BitLen())}
	gw := config.GatewayOf(c)
	r := allocator.Range{Subnet: cnitypes.IPNet(subnet), Gateway: gw.AsSlice()}
	if err := r.Canonicalize(); err != nil {
		return nil, fmt.Errorf("the node's Pod CIDR %s: %w", c, err)
	}
	return &allocator.RangeSet{r}, nil
}

func (i *IPAM) withStore(f func(*disk.Store) error) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if err := os.MkdirAll(i.dir, 0o755); err != nil {
		return fmt.Errorf("IPAM directory: %w", err)
	}
	s, err := disk.New(ipamNetworkName, i.dir)
	if err != nil {
		return fmt.Errorf("IPAM in %s: %w", i.dir, err)
	}
	defer s.Close()
	return f(s)
}

// Add allocates one address from each Pod CIDR to the given container interface. It runs in the background, and calls
// done on the queue's goroutine. An interface that already has addresses keeps them.
func (i *IPAM) Add(a boundary.Attachment, done func([]netip.Prefix, error)) {
	go func() {
		var out []netip.Prefix
		err := i.withStore(func(s *disk.Store) error {
			have := s.GetByID(a.ContainerID, a.Ifname)
			for n, c := range i.cidrs {
				ip, err := i.allocate(s, a, c, n, have)
				if err != nil {
					return err
				}
				out = append(out, netip.PrefixFrom(ip, c.Bits()))
			}
			return nil
		})
		i.q.Post(func() { done(out, err) })
	}()
}

// cachedLookupStore is a disk.Store whose GetByID returns the result of an earlier lookup. A lookup reads the files of
// all Pods, and the allocator would otherwise repeat it for each IP family.
type cachedLookupStore struct {
	*disk.Store
	addresses []net.IP
}

func (s cachedLookupStore) GetByID(string, string) []net.IP { return s.addresses }

// allocate returns an address in the Pod CIDR cidr for the given container interface. The slice ips lists the addresses
// that the interface already has. If one of them is in the CIDR, allocate returns that address instead of allocating a
// new one.
func (i *IPAM) allocate(
	s *disk.Store, a boundary.Attachment, cidr netip.Prefix, rangeIndex int, ips []net.IP,
) (netip.Addr, error) {
	for _, h := range ips {
		if ip, ok := netip.AddrFromSlice(h); ok && cidr.Contains(ip.Unmap()) {
			return ip.Unmap(), nil
		}
	}
	set, err := rangeSet(cidr)
	if err != nil {
		return netip.Addr{}, err
	}
	got, err := allocator.NewIPAllocator(set, cachedLookupStore{s, ips}, rangeIndex).Get(a.ContainerID, a.Ifname, nil)
	if err != nil {
		return netip.Addr{}, err
	}
	ip, ok := netip.AddrFromSlice(got.Address.IP)
	if !ok {
		return netip.Addr{}, fmt.Errorf("host-local returned %v, which is not an IP address", got.Address)
	}
	return ip.Unmap(), nil
}

// Del releases the addresses of the given container interface. It runs in the background, and calls done on the queue's
// goroutine.
func (i *IPAM) Del(a boundary.Attachment, done func(error)) {
	go func() {
		err := i.withStore(func(s *disk.Store) error {
			if err := s.Lock(); err != nil {
				return err
			}
			defer s.Unlock() //nolint:errcheck // the lock goes with the file
			return s.ReleaseByID(a.ContainerID, a.Ifname)
		})
		i.q.Post(func() { done(err) })
	}()
}

// GC releases the addresses of all container interfaces, except for the interfaces that are in keepAttachments or have
// an address in keepIPs. It runs in the background, and calls done on the queue's goroutine.
func (i *IPAM) GC(keepAttachments []boundary.Attachment, keepIPs []netip.Addr, done func(error)) {
	go func() {
		err := i.withStore(func(s *disk.Store) error {
			var list []cnitypes.GCAttachment
			for _, a := range keepAttachments {
				list = append(list, cnitypes.GCAttachment{ContainerID: a.ContainerID, IfName: a.Ifname})
			}
			for _, ip := range keepIPs {
				if a, ok := i.attachmentOf(ip); ok {
					list = append(list, a)
				}
			}
			if err := s.Lock(); err != nil {
				return err
			}
			defer s.Unlock() //nolint:errcheck // the lock goes with the file
			return s.GC(list)
		})
		i.q.Post(func() { done(err) })
	}()
}

// attachmentOf returns the container interface to which the given address is allocated, and whether there is one. The
// host-local plugin stores the container ID and the interface name in a file named after the address.
func (i *IPAM) attachmentOf(ip netip.Addr) (cnitypes.GCAttachment, bool) {
	data, err := os.ReadFile(disk.GetEscapedPath(filepath.Join(i.dir, ipamNetworkName), ip.String()))
	if err != nil {
		return cnitypes.GCAttachment{}, false
	}
	id, ifname, ok := strings.Cut(string(data), disk.LineBreak)
	return cnitypes.GCAttachment{ContainerID: id, IfName: ifname}, ok
}
