package apiserver

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"towtank/sim/effects"
	"towtank/sim/kube"
)

// Config configures a Server. The zero value of a field selects its default.
type Config struct {
	// IPv4 and IPv6 enable the cluster's IP families. If neither is set, the cluster uses IPv4.
	IPv4, IPv6 bool
	// ServiceCIDRs are the networks of cluster IPs, as in kube.Config.
	ServiceCIDRs []netip.Prefix
	// NodePorts are the first and the last node port, as in kube.Config.
	NodePorts [2]uint16
	// Now is the clock; nil: time.Now.
	Now func() time.Time
	// History is the minimum number of writes of each kind that are kept for resuming watches. The default is 1,000. A
	// watch from a version that is no longer kept gets 410 Gone.
	History int
	// Bookmark is the interval between bookmarks, for watches that allow them. The default is one minute.
	Bookmark time.Duration
	// NoStreamedLists makes the server reject sendInitialEvents, like a server without the WatchList feature
	// (KEP-3157).
	NoStreamedLists bool
	// Unanswered is how long a request hangs before it gets 504 Timeout, under a fault of mode timeout or lost-reply.
	// The default is 2 s, as in the simulator.
	Unanswered time.Duration
	// PartitionTimeout, if set, is how long the connections of an unreachable client last. After that, all its requests
	// fail. It stands in for the timeout of the client's HTTP/2 pings, which the server answers even in a partition.
	PartitionTimeout time.Duration
	// Kill, if set, stops a client's process. Faults of the modes die and die-after call it before they abort the
	// connection, and it may block until the process has ended.
	Kill func(client string)
}

func (c *Config) defaults() {
	if !c.IPv4 && !c.IPv6 {
		c.IPv4 = true
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.History <= 0 {
		c.History = 1000
	}
	if c.Bookmark <= 0 {
		c.Bookmark = time.Minute
	}
	if c.Unanswered <= 0 {
		c.Unanswered = 2 * time.Second
	}
}

// Server is a Kubernetes API server backed by a kube.Cluster. Its methods may be called from any goroutine, but not
// from the function passed to Do.
type Server struct {
	cfg  Config
	http http.Server
	ca   []byte        // PEM
	done chan struct{} // closed by Close
	once sync.Once

	mu        sync.Mutex
	cluster   *kube.Cluster
	histories map[kube.Kind]*history
	changed   chan struct{} // closed and replaced at every write, and when a gate changes
	clients   map[string]*client
	byToken   map[string]*client
	events    eventStore
}

// client is the server's state for one named API client, such as the agent of a node.
type client struct {
	name, token  string
	gates        map[kube.Kind]*gate
	unreachable  bool      // see Server.SetReachable
	timesOutAt   time.Time // when the last partition reaches Config.PartitionTimeout
	conns        map[net.Conn]bool
	faults       effects.Faults
	hungRequests int // number of requests that a fault is blocking
	// droppedEffects has the times at which a fault dropped an operation on the node, or its reply.
	droppedEffects []time.Time
	journal        []effects.Entry
	journalMark    int // length of journal at the last Mark
	views          map[kube.Kind]*view
	accesses       map[Access]bool
	account        string // the ServiceAccount set by Restrict; if empty, the client may do everything
	grants         []Grant
}

// New returns a server that does not listen yet.
func New(cfg Config) (*Server, error) {
	cfg.defaults()
	s := &Server{
		cfg: cfg, done: make(chan struct{}), histories: map[kube.Kind]*history{}, changed: make(chan struct{}),
		clients: map[string]*client{}, byToken: map[string]*client{}, events: newEventStore(),
	}
	var err error
	s.cluster, err = kube.New(kube.Config{
		Now: cfg.Now, IPv4: cfg.IPv4, IPv6: cfg.IPv6, ServiceCIDRs: cfg.ServiceCIDRs, NodePorts: cfg.NodePorts,
	})
	if err != nil {
		return nil, err
	}
	for _, k := range kube.AllKinds() {
		s.histories[k] = newHistory(cfg.History, s.cluster.List(k))
	}
	s.cluster.AddObserver(s.observe)
	cert, ca, err := newCertificate()
	if err != nil {
		return nil, err
	}
	s.ca = ca
	s.http = http.Server{
		Handler: http.HandlerFunc(s.serve), ReadHeaderTimeout: 10 * time.Second,
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12},
		ConnState: s.connState,
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, c)
		},
		ErrorLog: log.New(io.Discard, "", 0), // hides errors from clients killed during a TLS handshake
	}
	return s, nil
}

// Do calls f with exclusive access to the simulated cluster. Test scenarios use Do to change objects as kubectl, the
// kubelets and the controllers would. Watches can see these changes when Do returns. The function f must not keep a
// reference to the cluster, and must not call methods of the Server.
func (s *Server) Do(f func(c *kube.Cluster)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.cluster)
}

// observe adds a write to the history of its kind, and wakes the watches. The cluster calls it for every write, with
// s.mu held.
func (s *Server) observe(e kube.Event) {
	s.histories[e.Kind].add(e)
	s.wakeWaiters()
}

// wakeWaiters wakes all watches and blocked requests, so that they check their conditions again. The caller must hold
// s.mu.
func (s *Server) wakeWaiters() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// Serve serves HTTPS on l until Close is called, and then returns nil.
func (s *Server) Serve(l net.Listener) error {
	if err := s.http.ServeTLS(l, "", ""); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("API server on %s: %w", l.Addr(), err)
	}
	return nil
}

// Close stops the server and closes all connections.
func (s *Server) Close() error {
	s.once.Do(func() { close(s.done) })
	return s.http.Close()
}

// Disconnect abruptly closes all connections of a client, as a restart of the server would. The client may reconnect
// immediately.
func (s *Server) Disconnect(client string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.client(client).conns {
		_ = conn.Close() // it may be gone already
	}
}

// Restore simulates a restore of etcd. It resets the cluster to the state saved by the last call of
// kube.Cluster.Backup, and closes all connections. Clients must then list again: no earlier watch can be resumed, even
// after the cluster reaches that watch's resourceVersion again.
func (s *Server) Restore() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.cluster.Restore(); err != nil {
		return err
	}
	for _, k := range kube.AllKinds() {
		s.histories[k] = newHistory(s.cfg.History, s.cluster.List(k))
	}
	for _, c := range s.clients {
		for _, g := range c.gates {
			g.expiredBefore = 0
			g.epoch++
		}
		for _, v := range c.views {
			*v = view{selection: v.selection, watched: v.watched, mustList: true}
		}
		for conn := range c.conns {
			_ = conn.Close() // it may be gone already
		}
	}
	s.wakeWaiters()
	return nil
}

// connKey is the context key under which a request's net.Conn is stored.
type connKey struct{}

// connState is the http.Server.ConnState hook. It removes a closed or hijacked connection from its client's set of open
// connections.
func (s *Server) connState(conn net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.clients {
		delete(c.conns, conn)
	}
}

// client returns the client with the given name, and registers it with a new token if it is unknown. The caller must
// hold s.mu.
func (s *Server) client(name string) *client {
	c := s.clients[name]
	if c == nil {
		c = &client{name: name, token: newToken(), conns: map[net.Conn]bool{}, gates: map[kube.Kind]*gate{},
			views: map[kube.Kind]*view{}, accesses: map[Access]bool{}}
		s.clients[name] = c
		s.byToken[c.token] = c
	}
	return c
}

func newToken() string {
	b := make([]byte, 16)
	_, _ = rand.Read(b) // never fails
	return hex.EncodeToString(b)
}

// RESTConfig returns a client-go configuration that connects to the server at url (https://HOST:PORT) as the named
// client. The name can be a node's name, sim.ControllerName or any other string.
func (s *Server) RESTConfig(client, url string) *rest.Config {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &rest.Config{
		Host: url, BearerToken: s.client(client).token, QPS: -1,
		TLSClientConfig: rest.TLSClientConfig{CAData: s.ca, ServerName: serverName},
	}
}

// WriteKubeconfig writes a kubeconfig file to path, with which a program connects to the server at url as the named
// client.
func (s *Server) WriteKubeconfig(path, client, url string) error {
	s.mu.Lock()
	token := s.client(client).token
	s.mu.Unlock()
	const name = "towtank"
	c := clientcmdapi.NewConfig()
	c.Clusters[name] = &clientcmdapi.Cluster{Server: url, CertificateAuthorityData: s.ca, TLSServerName: serverName}
	c.AuthInfos[client] = &clientcmdapi.AuthInfo{Token: token}
	c.Contexts[name] = &clientcmdapi.Context{Cluster: name, AuthInfo: client}
	c.CurrentContext = name
	if err := clientcmd.WriteToFile(*c, path); err != nil {
		return fmt.Errorf("kubeconfig of %s: %w", client, err)
	}
	return nil
}
