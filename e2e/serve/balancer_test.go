//go:build linux

package serve

import (
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	. "github.com/onsi/gomega"
	"k8s.io/client-go/tools/clientcmd"
)

// balancer is a TCP load balancer in front of the API server. Like HAProxy, it accepts and closes connections while it
// has no server.
type balancer struct {
	kubeconfig, backend string
	isDown              atomic.Bool
	// holdUntil, if not nil, keeps a client's connection open after the server has gone, until the channel is closed.
	holdUntil <-chan struct{}
}

func (s *server) startBalancer(t *testing.T, holdUntil <-chan struct{}) *balancer {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	s.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(func() { _ = listener.Close() })
	b := &balancer{kubeconfig: filepath.Join(t.TempDir(), "kubeconfig"), holdUntil: holdUntil}
	config, err := clientcmd.LoadFromFile(s.kubeconfig)
	s.Expect(err).NotTo(HaveOccurred())
	for _, cluster := range config.Clusters {
		b.backend = strings.TrimPrefix(cluster.Server, "https://")
		cluster.Server = "https://" + listener.Addr().String()
	}
	s.Expect(clientcmd.WriteToFile(*config, b.kubeconfig)).To(Succeed())
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go b.forward(client)
		}
	}()
	return b
}

func (b *balancer) forward(client net.Conn) {
	defer func() { _ = client.Close() }()
	if b.isDown.Load() {
		return
	}
	backend, err := net.Dial("tcp", b.backend)
	if err != nil {
		return
	}
	defer func() { _ = backend.Close() }()
	go func() { _, _ = io.Copy(backend, client) }()
	_, _ = io.Copy(client, backend)
	if b.holdUntil != nil {
		<-b.holdUntil
	}
}
