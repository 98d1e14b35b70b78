// Package controller runs towtank-controller in production. The controller allocates the addresses of pools and, with
// membership=egressgroup, computes EgressGroups. This package connects that logic to client-go, and elects a leader
// among the replicas as Kubernetes' own controllers do. Start reading at Run.
package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
	"towtank/agent/boundary/restart"
	"towtank/agent/groups"
	"towtank/agent/pools"
	"towtank/agent/shell"
)

// LeaseName is the name of the Lease that the leader holds.
const LeaseName = "towtank-controller"

// Options configures Run.
type Options struct {
	Kube     kubernetes.Interface
	CRD      clientset.Interface
	Recorder record.EventRecorder
	Log      klog.Logger

	// Groups makes the controller also compute EgressGroups.
	Groups bool
	// StrictEgress is the agents' setting, which decides whether an Egress without a holder overrides others.
	StrictEgress bool

	// Elect enables leader election: the controller starts its watches only once it holds the Lease. Identity is the
	// unique name of this replica. Namespace contains the Lease and the gossip Secret.
	Elect               bool
	Identity, Namespace string
	// LeaseDuration is how long the other replicas wait for a leader that does not renew the Lease. RenewDeadline is
	// how long the leader tries to renew the Lease, and RetryPeriod is the time between attempts. If LeaseDuration is
	// 0, the three durations are 15 s, 10 s and 2 s, as in kube-controller-manager.
	LeaseDuration, RenewDeadline, RetryPeriod time.Duration
	// GossipPeriod is how often the leader checks that the gossip Secret has a key (default 10 s).
	GossipPeriod time.Duration

	// StatusSocket is the unix socket for status requests (see shell.Inspector). MetricsAddress is the TCP address for
	// metrics and probes (see shell.ServeMetrics). An empty value disables that server.
	StatusSocket, MetricsAddress string
}

func (o *Options) defaults() {
	if o.LeaseDuration == 0 {
		o.LeaseDuration = 15 * time.Second
		o.RenewDeadline = 10 * time.Second
		o.RetryPeriod = 2 * time.Second
	}
	if o.GossipPeriod == 0 {
		o.GossipPeriod = 10 * time.Second
	}
}

// errLeadershipLost stops a controller that has lost the Lease. Its state may be stale, so it must restart.
var errLeadershipLost = errors.New("another controller leads, or the Lease could not be renewed")

// controller holds the state machines that allocate addresses from pools and compute EgressGroups. It also has the
// event queue and the API access that drive them.
type controller struct {
	o       Options
	q       *shell.Queue
	cluster *shell.Cluster
	pools   *pools.Controller
	owners  *pools.Owners
	groups  *groups.Controller // nil unless Options.Groups is set
	usage   usage
	leading bool // used only on the queue's goroutine
}

// Run runs the controller until ctx ends, and then returns nil. It returns an error earlier if the controller cannot
// start or loses the leadership, if the API server was restored from a backup, or if the event queue overflows.
func Run(ctx context.Context, o Options) error {
	o.defaults()
	c := &controller{o: o, usage: usage{objects: map[objectKey]runtime.Object{}}, q: shell.NewQueue()}
	work, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var versions restart.Versions
	c.cluster = shell.NewCluster(c.q, o.Kube, o.CRD, o.Recorder, func(ev any) {
		if err := versions.Check(ev); err != nil {
			stop(err)
		} else {
			c.handle(ev)
		}
	}, o.Log)
	clock := shell.NewClock(c.q)
	journal := shell.NewJournal(func(string) []string { return nil })
	seams := pools.Seams{Cluster: journal.Cluster(c.cluster), Clock: clock, Post: c.q.Post, Log: o.Log}
	c.pools, c.owners = pools.New(seams), pools.NewOwners(seams)
	if o.Groups {
		c.groups = groups.New(groups.Seams{Cluster: journal.Cluster(c.cluster), Clock: clock, Post: c.q.Post,
			Log: o.Log})
	}

	inspector := &shell.Inspector{Queue: c.q, Subject: c, Cluster: c.cluster, Clock: clock, Journal: journal}
	closeInspector, err := inspector.Serve(o.StatusSocket, o.MetricsAddress, shell.ControllerMetrics)
	if err != nil {
		return err
	}
	// The election outlives the work, so that no other replica starts before this one has finished its writes.
	election, resign := context.WithCancel(context.WithoutCancel(ctx))
	defer resign()
	elected := make(chan struct{})
	go func() {
		defer close(elected)
		c.elect(election, work, stop)
	}()
	go func() {
		select {
		case <-c.q.Overflow():
			stop(fmt.Errorf("event queue overflowed with %d events; restart needed to resync", shell.MaxQueued))
		case <-work.Done():
		}
	}()
	c.q.Run(work)
	c.stop()
	if err = context.Cause(work); !errors.Is(err, errLeadershipLost) {
		c.cluster.Wait()
		resign()
		<-elected
	}
	if ctx.Err() != nil {
		err = nil
	}
	return errors.Join(err, closeInspector())
}

// elect takes part in the leader election until electionCtx ends. Once this replica leads, it starts the API watches,
// which run until workCtx ends. It calls stop if the Lease is lost. If Options.Elect is not set, it starts the watches
// at once and returns.
func (c *controller) elect(electionCtx, workCtx context.Context, stop context.CancelCauseFunc) {
	begin := func() {
		c.o.Log.Info("Starting to allocate addresses from pools", "identity", c.o.Identity)
		c.q.Post(func() { c.leading = true })
		go c.ensureGossipKeyLoop(workCtx)
		go c.reportUnusedLoop(workCtx)
		if err := c.cluster.WatchController(workCtx, c.o.Groups); err != nil {
			stop(err)
		}
	}
	if !c.o.Elect {
		begin()
		return
	}
	var le *leaderelection.LeaderElector
	var err error
	le, err = leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta: metav1.ObjectMeta{Namespace: c.o.Namespace, Name: LeaseName}, Client: c.o.Kube.CoordinationV1(),
			LockConfig: resourcelock.ResourceLockConfig{Identity: c.o.Identity, EventRecorder: c.o.Recorder},
		},
		LeaseDuration: c.o.LeaseDuration, RenewDeadline: c.o.RenewDeadline, RetryPeriod: c.o.RetryPeriod,
		ReleaseOnCancel: true, Name: LeaseName,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) {
				go c.stopWhenLeaseIsLost(le, workCtx, stop)
				begin()
			},
			OnStoppedLeading: func() {},
			OnNewLeader:      func(id string) { c.o.Log.Info("New leader elected", "identity", id) },
		},
	})
	if err != nil {
		stop(fmt.Errorf("leader election: %w", err))
		return
	}
	wait, cancel := context.WithCancel(klog.NewContext(electionCtx, electionLogger(c.o.Log)))
	defer cancel()
	go func() {
		// A replica that does not lead has no Lease to hold during shutdown, so it leaves the election at once.
		<-workCtx.Done()
		if !le.IsLeader() {
			cancel()
		}
	}()
	le.Run(wait)
}

// stopWhenLeaseIsLost polls the leader elector, and calls stop before another replica can acquire the Lease.
// client-go's own callback comes too late: it first tries to release the Lease, which can take another RenewDeadline.
func (c *controller) stopWhenLeaseIsLost(le *leaderelection.LeaderElector, work context.Context,
	stop context.CancelCauseFunc) {
	t := time.NewTicker(c.o.RetryPeriod / 2)
	defer t.Stop()
	for le.IsLeader() && le.Check(c.o.RenewDeadline-c.o.LeaseDuration) == nil {
		select {
		case <-t.C:
		case <-work.Done():
			return
		}
	}
	stop(errLeadershipLost)
}

func (c *controller) handle(ev any) {
	c.pools.Handle(ev)
	c.owners.Handle(ev)
	if c.groups != nil {
		c.groups.Handle(ev)
	}
	c.usage.handle(ev, c.hasSynced())
}

func (c *controller) stop() {
	c.pools.Stop()
	c.owners.Stop()
	if c.groups != nil {
		c.groups.Stop()
	}
}

func (c *controller) Status() agent.Status {
	s := agent.Status{Ready: c.leading && c.hasSynced(), Idle: c.leading && c.pools.Idle() && c.owners.Idle(),
		Connected: true, Pending: append(c.pools.Writing(), c.owners.Writing()...)}
	if c.groups != nil {
		s.Idle = s.Idle && c.groups.Idle()
		s.Pending = append(s.Pending, c.groups.Writing()...)
	}
	return s
}

func (c *controller) hasSynced() bool {
	return c.pools.Ready() && c.owners.Ready() && (c.groups == nil || c.groups.Ready())
}

// Leading reports whether this replica of the controller is the leader. Without leader election, the replica becomes
// the leader as soon as it starts.
func (c *controller) Leading() bool { return c.leading }

// Ready implements shell.Subject. A leader is ready once its watches have synced, and a standby replica is always
// ready.
func (c *controller) Ready() bool { return !c.leading || c.hasSynced() }

func (c *controller) Unready() string {
	if c.Ready() {
		return ""
	}
	return "waiting for API watches to sync"
}
