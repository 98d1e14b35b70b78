package kube

import (
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// agnhostPorts returns the ports on which container c listens if it runs an agnhost server, and nil otherwise. agnhost
// is the image of Kubernetes' e2e tests, whose Pods rarely declare their ports. The ports are derived from the
// container's command, arguments and environment.
func agnhostPorts(c *corev1.Container) (ports []PodPort) {
	if len(c.Command)+len(c.Args) == 0 {
		return nil
	}
	words := strings.Fields(strings.ReplaceAll(strings.Join(slices.Concat(c.Command, c.Args), " "), "=", " "))
	add := func(protocol corev1.Protocol, text string) {
		if n, err := strconv.ParseUint(text, 10, 16); err == nil && n > 0 {
			ports = append(ports, PodPort{Port: uint16(n), Protocol: protocol})
		}
	}
	flag := func(name, otherwise string) string {
		if i := slices.Index(words, name); i >= 0 && i+1 < len(words) {
			return words[i+1]
		}
		return otherwise
	}
	switch {
	case slices.Contains(words, "serve-hostname") && slices.Contains(words, "--udp"):
		add(corev1.ProtocolUDP, flag("--port", "9376"))
	case slices.Contains(words, "serve-hostname"):
		add(corev1.ProtocolTCP, flag("--port", "9376"))
	case slices.Contains(words, "netexec"):
		add(corev1.ProtocolTCP, flag("--http-port", "8080"))
		add(corev1.ProtocolUDP, flag("--udp-port", "8081"))
		add(corev1.ProtocolSCTP, flag("--sctp-port", ""))
	case slices.Contains(words, "porter"):
		for _, v := range c.Env {
			switch kind, port, _ := strings.Cut(v.Name, "_PORT_"); kind {
			case "SERVE", "SERVE_TCP", "SERVE_TLS":
				add(corev1.ProtocolTCP, port)
			case "SERVE_UDP":
				add(corev1.ProtocolUDP, port)
			case "SERVE_SCTP":
				add(corev1.ProtocolSCTP, port)
			}
		}
	}
	return ports
}
