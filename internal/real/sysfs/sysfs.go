// Package sysfs writes what Linux tells below /sys of a network card with virtual functions (SR-IOV) in mode switchdev:
// for tests, and for nodes that have no such card.
package sysfs

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
)

// Card is one that has a physical function at ADDRESS.0.
type Card struct {
	Address   string // less the function: 0000:03:00
	Device    string // of the physical function
	Switch    string // phys_switch_id; "": the card is in mode legacy
	Functions []Function
}

// Function is a virtual function. The n-th has the PCI address ADDRESS.n, and is called n-1 by its card.
type Function struct {
	Device      string // "": not on the node
	MAC         string
	Representor string // "": it has none
}

// Write makes the files of cards below a directory.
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

// pci makes the directory of a PCI device, and the link by its address.
func (w *writer) pci(device string) {
	w.dirs(device)
	w.link(filepath.Join("bus/pci/devices", filepath.Base(device)), filepath.Join("../../..", device))
}

// netdev makes a network device of a device, and the link by its name.
func (w *writer) netdev(device, name string, attributes map[string]string) {
	at := filepath.Join(device, "net", name)
	w.dirs(at)
	for k, v := range attributes {
		w.recordError(os.WriteFile(filepath.Join(w.dir, at, k), []byte(v+"\n"), 0o644))
	}
	w.link(filepath.Join("class/net", name), filepath.Join("../..", at))
}
