package unixctl

import "fmt"

// Version is that of a program of Open vSwitch.
type Version struct{ Major, Minor int }

// KeepsPorts is datapath.Features.KeepsPorts of the userspace datapath.
func (v Version) KeepsPorts() bool { return v.Before(3, 3) }

// Before reports whether a version is older than another.
func (v Version) Before(major, minor int) bool {
	return v.Major < major || (v.Major == major && v.Minor < minor)
}

// Version asks the program for its version.
func (c *Client) Version() (v Version, err error) {
	text, err := c.Call("version")
	if err != nil {
		return v, err
	}
	return ParseVersion(text)
}

// ParseVersion reads what ovs-vswitchd says of itself: "ovs-vswitchd (Open vSwitch) 3.1.0".
func ParseVersion(text string) (v Version, err error) {
	if _, err := fmt.Sscanf(text, "ovs-vswitchd (Open vSwitch) %d.%d", &v.Major, &v.Minor); err != nil {
		return v, fmt.Errorf("version %q of Open vSwitch: %w", text, err)
	}
	return v, nil
}
