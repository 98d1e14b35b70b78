// Package sysfs writes a fake /sys tree for SR-IOV network cards in switchdev mode. It is for tests, and for nodes that
// have no such card. Start with Write.
package sysfs

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
)

// Card describes an SR-IOV network card. Its physical function has the PCI address Address + ".0".
type Card struct {
	Address   string // the PCI address without the function number, such as 0000:03:00
	Device    string // the network device of the physical function
	Switch    string // phys_switch_id; empty if the card is in legacy mode
	Functions []Function
}

// Function describes a virtual function. Card.Functions[i] has the VF index i and the PCI function number i+1.
type Function struct {
	Device      string // the network device; empty if it is not visible on the node
	MAC         string
	Representor string // the representor's network device; empty if there is none
}

// Write creates the sysfs files for the given network cards, and for a loopback device. The directory dir stands in for
// /sys.
func Write(dir string, cards ...Card) error {
	w := &writer{dir: dir}
	w.dirs("class/net", "bus/pci/devices")
	w.netdev("devices/virtual", "lo", map[string]string{"address": "00:00:00:00:00:00"})
	for _, c := range cards {
		const bus = "devices/pci0000:00/0000:00:02.0"
		physical := filepath.Join(bus, c.Address+".0")
		w.pci(physical)
		port := func(name, port string) {
			attributes := map[string]string{"address": "0a:00:00:00:00:01"}
			if c.Switch != "" {
				attributes["phys_switch_id"] = c.Switch
				attributes["phys_port_name"] = port
			}
			w.netdev(physical, name, attributes)
		}
		port(c.Device, "p0")
		for i, f := range c.Functions {
			address := c.Address + "." + strconv.Itoa(i+1)
			virtual := filepath.Join(bus, address)
			w.pci(virtual)
			w.link(filepath.Join(physical, "virtfn"+strconv.Itoa(i)), filepath.Join("..", address))
			w.link(filepath.Join(virtual, "physfn"), filepath.Join("..", c.Address+".0"))
			if f.Device != "" {
				w.netdev(virtual, f.Device, map[string]string{"address": f.MAC})
			}
			if f.Representor != "" {
				port(f.Representor, "pf0vf"+strconv.Itoa(i))
			}
		}
	}
	return errors.Join(w.errs...)
}

// writer creates files below dir, and collects the errors.
type writer struct {
	dir  string
	errs []error
}

func (w *writer) recordError(err error) {
	if err != nil {
		w.errs = append(w.errs, err)
	}
}

func (w *writer) dirs(names ...string) {
	for _, n := range names {
		w.recordError(os.MkdirAll(filepath.Join(w.dir, n), 0o755))
	}
}

func (w *writer) link(name, to string) { w.recordError(os.Symlink(to, filepath.Join(w.dir, name))) }

// pci creates the directory of a PCI device, and its symlink in bus/pci/devices.
func (w *writer) pci(device string) {
	w.dirs(device)
	w.link(filepath.Join("bus/pci/devices", filepath.Base(device)), filepath.Join("../../..", device))
}

// netdev creates the sysfs directory DEVICE/net/NAME for a network interface, with one file for each attribute. It also
// creates the interface's symlink in class/net.
func (w *writer) netdev(device, name string, attributes map[string]string) {
	at := filepath.Join(device, "net", name)
	w.dirs(at)
	for k, v := range attributes {
		w.recordError(os.WriteFile(filepath.Join(w.dir, at, k), []byte(v+"\n"), 0o644))
	}
	w.link(filepath.Join("class/net", name), filepath.Join("../..", at))
}
