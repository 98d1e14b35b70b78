package unixctl

import "fmt"

// Version is a release number of Open vSwitch.
type Version struct{ Major, Minor int }

// KeepsPorts reports whether this version of Open vSwitch is older than 3.3. The userspace datapath of such a version
// can crash after a NAT action that changes nothing. See datapath.Features.KeepsPorts for the workaround.
func (v Version) KeepsPorts() bool { return v.Before(3, 3) }

// Before reports whether v is older than major.minor.
func (v Version) Before(major, minor int) bool {
	return v.Major < major || (v.Major == major && v.Minor < minor)
}

// Version requests the version of ovs-vswitchd.
func (c *Client) Version() (v Version, err error) {
	text, err := c.Call("version")
	if err != nil {
		return v, err
	}
	return ParseVersion(text)
}

// ParseVersion parses the version text of ovs-vswitchd, such as "ovs-vswitchd (Open vSwitch) 3.1.0".
func ParseVersion(text string) (v Version, err error) {
	if _, err := fmt.Sscanf(text, "ovs-vswitchd (Open vSwitch) %d.%d", &v.Major, &v.Minor); err != nil {
		return v, fmt.Errorf("version %q of Open vSwitch: %w", text, err)
	}
	return v, nil
}
