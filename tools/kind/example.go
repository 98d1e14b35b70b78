package main

import (
	"bytes"
	"embed"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"text/template"
	"time"
)

//go:embed example/*.tmpl
var templateFiles embed.FS

var templates = template.Must(template.ParseFS(templateFiles, "example/*.tmpl"))

// An example is an Egress, a Pod that it selects, and a server outside the cluster. The templates use its fields.
type example struct {
	ControlPlane, Kubeconfig string
	Image                    image
	Server                   netip.Addr
	Pool                     netip.Prefix
	EgressIP, Holder         string
}

// startExample starts the example from the given image, and waits until the server sees the Egress IP.
func startExample(img image) (*example, error) {
	server, err := startServer(img)
	if err != nil {
		return nil, err
	}
	e := &example{ControlPlane: controlPlane, Image: img, Server: server.Addr()}
	if e.Pool, err = poolIn(server); err != nil {
		return nil, err
	}
	var manifests bytes.Buffer
	if err := templates.ExecuteTemplate(&manifests, "egress.yaml.tmpl", e); err != nil {
		return nil, err
	}
	apply := kubectl("apply", "--filename=-")
	apply.Stdin = &manifests
	if err := run(apply); err != nil {
		return nil, err
	}
	return e, retry(2*time.Minute, e.probe)
}

// probe reads the status of the Egress into e, and returns an error unless the client leaves with the Egress IP.
func (e *example) probe() error {
	status, err := output(kubectl("get", "egress/example", "--output=jsonpath={.status.egressIP} {.status.egressNode}"))
	if err != nil {
		return err
	}
	if _, err := fmt.Sscan(status, &e.EgressIP, &e.Holder); err != nil {
		return fmt.Errorf("the Egress example needs an address and a node, but its status has %q", status)
	}
	source, err := output(kubectl("exec", "client", "--", "curl", "-sS", "--max-time", "5", e.Server.String()))
	if err == nil && source != e.EgressIP {
		return fmt.Errorf("the Pod client leaves the cluster as %q, not with the Egress IP %s", source, e.EgressIP)
	}
	return err
}

func (e *example) printInstructions() (err error) {
	if e.Kubeconfig, err = filepath.Abs(kubeconfig); err != nil {
		return err
	}
	return templates.ExecuteTemplate(os.Stdout, "instructions.tmpl", e)
}

// poolIn returns the /28 in the middle of an IPv4 subnet. Docker allocates addresses from the start of a subnet, and
// other clusters on the network often use its end for load balancers.
func poolIn(subnet netip.Prefix) (netip.Prefix, error) {
	if !subnet.Addr().Is4() || subnet.Bits() > 26 {
		return netip.Prefix{}, fmt.Errorf("the nodes' Docker network is %s, but Egress IPs need an IPv4 /26 or larger",
			subnet.Masked())
	}
	addr := subnet.Masked().Addr().As4()
	addr[subnet.Bits()/8] |= 0x80 >> (subnet.Bits() % 8) // the first host bit
	return netip.PrefixFrom(netip.AddrFrom4(addr), 28), nil
}

// startServer replaces the outside server, on the nodes' network. It returns the server's address and prefix length.
func startServer(img image) (netip.Prefix, error) {
	network, err := output(docker("inspect", "--format={{.HostConfig.NetworkMode}}", controlPlane))
	if err != nil {
		return netip.Prefix{}, err
	}
	if err := removeServer(); err != nil {
		return netip.Prefix{}, err
	}
	if _, err := output(docker("run", "--detach", "--name", outside, "--network", network, img.String())); err != nil {
		return netip.Prefix{}, err
	}
	return addressOf(outside)
}

// addressOf returns the IPv4 address and prefix length of a container that is on one network.
func addressOf(container string) (netip.Prefix, error) {
	const format = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}/{{.IPPrefixLen}}{{end}}"
	address, err := output(docker("inspect", format, container))
	if err != nil {
		return netip.Prefix{}, err
	}
	return netip.ParsePrefix(address)
}

func removeServer() error {
	_, err := output(docker("rm", "--force", outside)) // succeeds if there is no such container
	return err
}
