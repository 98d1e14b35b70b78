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

// Sysfs is the usual mount point of sysfs.
const Sysfs = "/sys"

// representorName matches the phys_port_name that drivers give the representor of a virtual function: pf0vf3, c1pf0vf3
// with a controller number, or just 3. It captures the numbers of the physical and the virtual function.
var representorName = regexp.MustCompile(`^(?:(?:c\d+)?pf(\d+)vf)?(\d+)$`)

// FindDevice looks up the SR-IOV virtual function (VF) with the given PCI address. The parameter sysfs is the mount
// point of sysfs. FindDevice also finds the VF's representor, which is the port with the VF's number on the physical
// function's embedded switch.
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
		return bad("interfaces %v of its physical function have no switch ID: set the card to switchdev mode", uplinks)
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

// virtualFunctionIndex returns the index of the SR-IOV virtual function with the given PCI address. physicalDir is the
// sysfs directory of the physical function to which the virtual function belongs.
func virtualFunctionIndex(physicalDir, address string) (int, error) {
	links, err := filepath.Glob(filepath.Join(physicalDir, "virtfn*"))
	if err != nil {
		return 0, err
	}
	for _, l := range links {
		if to, err := os.Readlink(l); err == nil && filepath.Base(to) == address {
			return strconv.Atoi(strings.TrimPrefix(filepath.Base(l), "virtfn"))
		}
	}
	return 0, errors.New("not listed among the virtual functions of its physical function")
}

// netdevs returns the sorted names of the network devices of a PCI device. dir is the PCI device's sysfs directory.
func netdevs(dir string) (names []string) {
	list, err := os.ReadDir(filepath.Join(dir, "net"))
	if err != nil {
		return nil // it has none in this network namespace
	}
	for _, e := range list {
		names = append(names, e.Name())
	}
	slices.Sort(names)
	return names
}

// attribute returns the value of the named sysfs attribute of a network device, or "" if the attribute cannot be read.
// Errors are expected: reading phys_switch_id fails on most devices.
func attribute(sysfs, device, name string) string {
	data, err := os.ReadFile(filepath.Join(sysfs, "class/net", device, name))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(data))
}
