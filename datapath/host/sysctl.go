package host

import (
	"fmt"
	"strings"

	"towtank/datapath"
)

// Sysctl is a kernel setting whose name starts with "net.". Deleting the object restores the previous value.
type Sysctl struct {
	// Name is in the notation of sysctl(8). A dot inside an interface name becomes a slash, as in
	// net.ipv4.conf.ext/10.rp_filter.
	Name  string
	Value string
}

// NewSysctl validates s, and returns it with the fields of Value separated by single tabs.
func NewSysctl(s Sysctl) (Sysctl, error) {
	if !strings.HasPrefix(s.Name, "net.") {
		return Sysctl{}, fmt.Errorf("sysctl %q: want a name that begins with \"net.\"", s.Name)
	}
	if err := checkWord("sysctl", s.Name, 255); err != nil {
		return Sysctl{}, err
	}
	s.Value = strings.Join(strings.Fields(s.Value), "\t")
	if s.Value == "" {
		return Sysctl{}, fmt.Errorf("sysctl %s: no value", s.Name)
	}
	return s, nil
}

// SysctlName returns the name of a per-link sysctl. For example, SysctlName("ipv4", "ext.10", "rp_filter") returns
// "net.ipv4.conf.ext/10.rp_filter".
func SysctlName(family, link, setting string) string {
	return "net." + family + ".conf." + strings.ReplaceAll(link, ".", "/") + "." + setting
}

// NeighbourSysctlName returns the name of a sysctl of a link's neighbour table: net.FAMILY.neigh.LINK.SETTING. Dots in
// the link's name become slashes.
func NeighbourSysctlName(family, link, setting string) string {
	return "net." + family + ".neigh." + strings.ReplaceAll(link, ".", "/") + "." + setting
}

// ParseSysctl reads "NAME = VALUE".
func ParseSysctl(text string) (Sysctl, error) {
	name, value, ok := strings.Cut(text, "=")
	if !ok {
		return Sysctl{}, fmt.Errorf("sysctl %q: want NAME = VALUE", text)
	}
	return NewSysctl(Sysctl{strings.TrimSpace(name), value})
}

// Kind returns datapath.KindSysctl.
func (Sysctl) Kind() datapath.Kind { return datapath.KindSysctl }

// Key identifies the setting by its name.
func (s Sysctl) Key() datapath.Key { return datapath.Key{Kind: datapath.KindSysctl, Name: s.Name} }

// String returns "NAME = VALUE".
func (s Sysctl) String() string { return s.Name + " = " + s.Value }
