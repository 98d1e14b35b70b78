package controlplane

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// egressConfig is an EgressSelectorConfiguration that makes the API server use a proxy whenever it connects to
// something inside the cluster. That applies to kubelets, to webhooks and APIServices behind Services, and to the
// targets of proxy subresources. A webhook with a URL is dialled directly.
const egressConfig = `apiVersion: apiserver.k8s.io/v1beta1
kind: EgressSelectorConfiguration
egressSelections:
- name: cluster
  connection:
    proxyProtocol: HTTPConnect
    transport:
      tcp:
        url: https://%s
        tlsConfig: {caBundle: egress-ca.crt, clientCert: egress.crt, clientKey: egress.key}
`

// serveEgress starts the proxy that keeps the API server from dialling simulated addresses on the real network, and
// writes the files that the API server needs to use it.
func (p *Plane) serveEgress() error {
	authority, certificate, key, err := issueCertificate()
	if err != nil {
		return err
	}
	serverCert, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return err
	}
	clients := x509.NewCertPool()
	clients.AppendCertsFromPEM(authority)
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{serverCert},
		ClientCAs:    clients,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		MinVersion:   tls.VersionTLS12,
	})
	if err != nil {
		return err
	}
	server := &http.Server{Handler: http.HandlerFunc(handleConnect), ReadHeaderTimeout: 10 * time.Second,
		ErrorLog: log.New(io.Discard, "", 0)}
	context.AfterFunc(p.lifetime, func() { _ = server.Close() })
	p.running.Go(func() { _ = server.Serve(l) }) // ends with Close
	for file, data := range map[string][]byte{"egress-ca.crt": authority, "egress.crt": certificate, "egress.key": key,
		"egress.yaml": fmt.Appendf(nil, egressConfig, l.Addr())} {
		if err := os.WriteFile(filepath.Join(p.dir, file), data, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// isRealHost reports whether host is outside the simulator, so that the API server's egress proxy may dial it. The real
// hosts are 127.0.0.1 and ::1, where the simulated kubelet listens, and DNS names outside the cluster, as in an
// ExternalName Service.
func isRealHost(host string) bool {
	if a, err := netip.ParseAddr(host); err == nil {
		return a == netip.AddrFrom4([4]byte{127, 0, 0, 1}) || a == netip.IPv6Loopback()
	}
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	last := host[strings.LastIndexByte(host, '.')+1:]
	numeric := last == "" || ('0' <= last[0] && last[0] <= '9') // a resolver may read it as an address
	return !numeric && last != "svc" && !strings.HasSuffix(host, ".cluster.local")
}

// handleConnect serves an HTTP CONNECT request from the API server. It opens a tunnel if the target is a real host (see
// isRealHost), and refuses simulated targets. The reason for a refusal is in the status line, which the API server
// passes on to its client.
func handleConnect(w http.ResponseWriter, r *http.Request) {
	client, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer client.Close() //nolint:errcheck // the tunnel has ended
	host, _, err := net.SplitHostPort(r.RequestURI)
	if err != nil || r.Method != http.MethodConnect || !isRealHost(host) {
		fmt.Fprint(client, "HTTP/1.1 502 this address is simulated, and no server runs there\r\n\r\n")
		return
	}
	target, err := net.DialTimeout("tcp", r.RequestURI, 10*time.Second)
	if err != nil {
		fmt.Fprintf(client, "HTTP/1.1 502 %q\r\n\r\n", err)
		return
	}
	defer target.Close() //nolint:errcheck // the tunnel has ended
	fmt.Fprint(client, "HTTP/1.1 200 OK\r\n\r\n")
	ended := make(chan struct{}, 2)
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // both peers notice the error themselves
		ended <- struct{}{}
	}
	go pipe(target, client)
	go pipe(client, target)
	<-ended
}
