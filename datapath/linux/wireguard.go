//go:build linux

package linux

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"towtank/datapath"
	"towtank/datapath/host"
)

// These constants bound the exponential backoff between polls of the WireGuard link. The backoff starts again at
// minPollDelay after each change to the link's configuration. Polling is necessary because the kernel sends no
// notification of handshakes.
const (
	minPollDelay = 20 * time.Millisecond
	maxPollDelay = 5 * time.Second
)

// wireGuard configures the node's WireGuard link, and reports the link's public key and handshakes. It generates the
// private key and passes that key only to the kernel: Towtank never saves or prints the private key. Until the Host is
// closed, only the Host's worker goroutine uses a wireGuard.
type wireGuard struct {
	h         *Host
	client    *wgctrl.Client // nil until it is needed
	link      string         // the name of the polled link, or "" if there is none
	lastEvent datapath.WireGuardEvent
	delay     time.Duration
	timer     *time.Timer
}

func (w *wireGuard) open() (err error) {
	if w.client == nil {
		w.client, err = wgctrl.New()
	}
	return err
}

// close stops polling the WireGuard link and closes the wgctrl client. Call it only after the Host's worker goroutine
// has exited.
func (w *wireGuard) close() {
	if w.timer != nil {
		w.timer.Stop()
	}
	if w.client != nil {
		_ = w.client.Close()
	}
}

func (w *wireGuard) device(link string) (*wgtypes.Device, error) {
	if err := w.open(); err != nil {
		return nil, fmt.Errorf("WireGuard link %s: %w", link, err)
	}
	d, err := w.client.Device(link)
	if err != nil {
		return nil, fmt.Errorf("WireGuard link %s: %w", link, err)
	}
	return d, nil
}

func (w *wireGuard) configure(link string, c wgtypes.Config) error {
	err := w.open()
	if err == nil {
		err = w.client.ConfigureDevice(link, c)
	}
	if err != nil {
		return fmt.Errorf("WireGuard link %s: %w", link, err)
	}
	w.link = link
	w.pollAfter(minPollDelay)
	return nil
}

// putLink sets the listen port of the WireGuard link o, and generates a private key if the link has none.
func (w *wireGuard) putLink(o host.Link) error {
	d, err := w.device(o.Name)
	if err != nil {
		return err
	}
	port := int(o.Port)
	c := wgtypes.Config{ListenPort: &port}
	if d.PrivateKey == (wgtypes.Key{}) {
		key, err := wgtypes.GeneratePrivateKey()
		if err != nil {
			return err
		}
		c.PrivateKey = &key
	}
	if err := w.configure(o.Name, c); err != nil {
		return err
	}
	return w.postIfChanged() // post the new key before the op's result, so that the agent does not publish an old key
}

func (w *wireGuard) applyPeer(o host.WireGuardPeer, del bool) error {
	key, err := wgtypes.ParseKey(o.PublicKey)
	if err != nil {
		return err
	}
	p := wgtypes.PeerConfig{PublicKey: key, Remove: del}
	if !del {
		keepalive := time.Duration(o.KeepaliveSeconds) * time.Second
		p.PersistentKeepaliveInterval = &keepalive
		if o.Endpoint.IsValid() {
			p.Endpoint = net.UDPAddrFromAddrPort(o.Endpoint)
		}
	}
	return w.write(o.Link, del, p)
}

func (w *wireGuard) applyAllowedIP(o host.AllowedIP, del bool) error {
	addresses := []net.IPNet{*ipNet(o.Prefix)}
	if del {
		// Linux before 6.16 cannot remove one address, and replacing the list leaves the peer without any for a moment.
		// So the address moves to a peer with the zero key, which is then removed.
		return w.write(o.Link, del, wgtypes.PeerConfig{AllowedIPs: addresses}, wgtypes.PeerConfig{Remove: true})
	}
	key, err := wgtypes.ParseKey(o.PublicKey)
	if err != nil {
		return err
	}
	return w.write(o.Link, del, wgtypes.PeerConfig{PublicKey: key, AllowedIPs: addresses})
}

// write applies peer changes to the given WireGuard link. The flag del marks the changes as deletions. For deletions, a
// missing link is not an error, because the peers were removed with the link.
func (w *wireGuard) write(link string, del bool, peers ...wgtypes.PeerConfig) error {
	err := w.configure(link, wgtypes.Config{Peers: peers})
	if del && errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// dump returns the WireGuard link o, followed by its peers and their allowed IPs. It fills in the link's listen port if
// the link has a private key. It returns nothing if the link no longer exists.
func (w *wireGuard) dump(o host.Link) ([]datapath.Object, error) {
	d, err := w.device(o.Name)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil // it was deleted after the links were listed
	}
	if err != nil {
		return nil, err
	}
	if d.PrivateKey != (wgtypes.Key{}) { // a link without a key differs from the wanted one, and is put again
		o.Port = uint16(d.ListenPort)
	}
	out := []datapath.Object{o}
	for _, p := range d.Peers {
		peer := host.WireGuardPeer{
			PublicKey: p.PublicKey.String(), Link: o.Name,
			KeepaliveSeconds: uint16(p.PersistentKeepaliveInterval / time.Second),
		}
		if p.Endpoint != nil {
			peer.Endpoint = netip.AddrPortFrom(addrOf(p.Endpoint.IP), uint16(p.Endpoint.Port))
		}
		out = append(out, peer)
		for _, a := range p.AllowedIPs {
			out = append(out, host.AllowedIP{Prefix: prefixOf(&a), Link: o.Name, PublicKey: peer.PublicKey})
		}
	}
	return out, nil
}

// start looks for a WireGuard link that an earlier Towtank agent created. If there is one, start passes the link's
// public key and handshakes to Config.WireGuard, and begins to poll the link.
func (w *wireGuard) start() error {
	links, _, err := linkList()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(links, func(l netlink.Link) bool {
		return typeOf(l) == host.LinkWireGuard && isOurAlias(aliasOf(l))
	})
	if i < 0 {
		return nil
	}
	w.link = links[i].Attrs().Name
	w.pollAfter(minPollDelay)
	return w.postIfChanged()
}

func (w *wireGuard) pollAfter(delay time.Duration) {
	w.delay = delay
	if w.timer == nil {
		w.timer = time.AfterFunc(delay, func() { w.h.enqueue(w.poll) })
	} else {
		w.timer.Reset(delay)
	}
}

func (w *wireGuard) poll() {
	_ = w.postIfChanged() // the next poll tries again, and a dump reports the error
	if w.link != "" {
		w.pollAfter(min(2*w.delay, maxPollDelay))
	}
}

// postIfChanged reads the WireGuard link's public key and handshakes. If they differ from the last event, it passes a
// new event to Config.WireGuard. If the link is gone, the event is empty and polling stops.
func (w *wireGuard) postIfChanged() error {
	if w.link == "" {
		return nil
	}
	var now datapath.WireGuardEvent
	switch d, err := w.device(w.link); {
	case errors.Is(err, os.ErrNotExist):
		w.link = ""
	case err != nil:
		return err
	case d.PrivateKey != wgtypes.Key{}:
		now = factsOf(d)
	}
	if now.PublicKey == w.lastEvent.PublicKey && slices.Equal(now.Handshakes, w.lastEvent.Handshakes) {
		return nil
	}
	w.lastEvent = now
	if handler := w.h.cfg.WireGuard; handler != nil {
		w.h.cfg.Post(func() { handler(now) })
	}
	return nil
}

func factsOf(d *wgtypes.Device) datapath.WireGuardEvent {
	e := datapath.WireGuardEvent{PublicKey: d.PublicKey.String()}
	for _, p := range d.Peers {
		if at := p.LastHandshakeTime; !at.IsZero() {
			e.Handshakes = append(e.Handshakes, datapath.Handshake{
				PublicKey: p.PublicKey.String(), At: at, Live: time.Since(at) < datapath.SessionLife,
			})
		}
	}
	slices.SortFunc(e.Handshakes,
		func(a, b datapath.Handshake) int { return strings.Compare(a.PublicKey, b.PublicKey) })
	return e
}
