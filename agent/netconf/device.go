package netconf

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"towtank/agent/boundary"
)

// Sysfs is where Linux has its files on devices.
const Sysfs = "/sys"

// representorName is how drivers call the port of a virtual function (phys_port_name): pf0vf3, with the number of its
// controller c1pf0vf3, or 3 alone.
var representorName = regexp.MustCompile(`^(?:(?:c\d+)?pf(\d+)vf)?(\d+)$`)

// FindDevice returns a virtual function by its PCI address, with its representor: the port of its physical function's
// switch that has its number.
func FindDevice(sysfs, address string) (*boundary.Device, error) {
	bad := func(format string, args ...any) (*boundary.Device, error) {
		return nil, fmt.Errorf("device %s: "+format, append([]any{address}, args...)...)
	}
	if address != filepath.Base(address) || !strings.Contains(address, ":") {
		return bad("want a PCI address, such as 0000:03:00.2")
	}
	dir := filepath.Join(sysfs, "bus/pci/devices", address)
	if _, err := os.Stat(dir); err != nil {
		return bad("not on this node: %w", err)
	}
	physical, err := filepath.EvalSymlinks(filepath.Join(dir, "physfn"))
	if err != nil {
		return bad("not a virtual function: %w", err)
	}
	number, err := virtualFunctionIndex(physical, address)
	if err != nil {
		return bad("%w", err)
	}
	uplinks := netdevs(physical)
	var switchID string
	for _, u := range uplinks {
		switchID = attribute(sysfs, u, "phys_switch_id")
		if switchID != "" {
			break
		}
	}
	if switchID == "" {
		return bad("%v of its physical function has no switch: want the card in mode switchdev", uplinks)
	}
	d := &boundary.Device{}
	function, _ := strconv.Atoi(filepath.Ext(physical)[1:])
	all, err := os.ReadDir(filepath.Join(sysfs, "class/net"))
	if err != nil {
		return bad("%w", err)
	}
	for _, e := range all {
		m := representorName.FindStringSubmatch(attribute(sysfs, e.Name(), "phys_port_name"))
		if m == nil || m[2] != strconv.Itoa(number) || (m[1] != "" && m[1] != strconv.Itoa(function)) ||
			attribute(sysfs, e.Name(), "phys_switch_id") != switchID {
			continue
		}
		d.Representor = e.Name()
	}
	if d.Representor == "" {
		return bad("virtual function %d has no representor among the ports of switch %s", number, switchID)
	}
	if own := netdevs(dir); len(own) > 0 {
		d.Name, d.MAC = own[0], attribute(sysfs, own[0], "address")
	}
	return d, nil
}

// virtualFunctionIndex returns the number that a physical function gives a virtual one.
func virtualFunctionIndex(physical, address string) (int, error) {
	links, err := filepath.Glob(filepath.Join(physical, "virtfn*"))
	if err != nil {
		return 0, err
	}
	for _, l := range links {
		if to, err := os.Readlink(l); err == nil && filepath.Base(to) == address {
			return strconv.Atoi(strings.TrimPrefix(filepath.Base(l), "virtfn"))
		}
	}
	return 0, errors.New("its physical function does not know it")
}

// netdevs returns the network devices of a PCI device, sorted.
func netdevs(dir string) (names []string) {
	list, err := os.ReadDir(filepath.Join(dir, "net"))
	if err != nil {
		return nil // it has none, or not here
	}
	for _, e := range list {
		names = append(names, e.Name())
	}
	slices.Sort(names)
	return names
}

// attribute reads a file of a network device, "" if it has none: most devices refuse phys_switch_id.
func attribute(sysfs, device, name string) string {
	data, err := os.ReadFile(filepath.Join(sysfs, "class/net", device, name))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(data))
}
