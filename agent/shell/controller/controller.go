// Package controller runs the pool allocation, and with membership=egressgroup the groups, in production: with
// client-go, and as one of several of which one leads, as Kubernetes' own controllers do.
package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"towtank/agent"
	"towtank/agent/apis/crd/v1beta1/clientset"
	"towtank/agent/apis/kubernetes"
	"towtank/agent/groups"
	"towtank/agent/pools"
	"towtank/agent/shell"
	"towtank/internal/plugin/restart"
)

// LeaseName is the name of the Lease that the leader holds.
const LeaseName = "towtank-controller"

// Options say where the controller finds what it needs.
type Options struct {
	Kube     kubernetes.Interface
	CRD      clientset.Interface
	Recorder record.EventRecorder
	Log      klog.Logger

	// Groups has it compute EgressGroups, too.
	Groups bool

	// Elect has the controller do nothing until it leads. Identity tells it from the others; Namespace is where
	// the Lease is.
	Elect               bool
	Identity, Namespace string
	// LeaseDuration is how long the others wait for a leader that says nothing, RenewDeadline how long the leader
	// tries to say something, RetryPeriod how often. 0: 15 s, 10 s and 2 s, as kube-controller-manager has them.
	LeaseDuration, RenewDeadline, RetryPeriod time.Duration
	// GossipPeriod is how often the leader looks whether the agents have a key for their gossip. 0: 10 s.
	GossipPeriod time.Duration

	// StatusSocket is where it answers questions about itself (shell.Inspector), MetricsAddress the TCP address of its
	// metrics and probes (shell.ServeMetrics); "": nowhere.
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

// errLeadershipLost ends a controller that led and does not any more: what it knows may be out of date, so it starts anew.
var errLeadershipLost = errors.New("another controller leads, or the Lease could not be renewed")

// controller is the state machine with what is around it.
type controller struct {
	o       Options
	q       *shell.Queue
	cluster *shell.Cluster
	pools   *pools.Controller
	owners  *pools.Owners
	groups  *groups.Controller // nil: not wanted
	leading bool               // the queue's goroutine's
}

// Run runs the controller until ctx ends, then it returns nil; or until it does not lead any more, or the API
// server was restored from a backup.
func Run(ctx context.Context, o Options) error {
	o.defaults()
	c := &controller{o: o, q: shell.NewQueue()}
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
	// The Lease is held a little longer than the work lasts, so that nobody else begins before it has ended.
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
			stop(fmt.Errorf("%d events wait: start again from what is there", shell.MaxQueued))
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

// elect begins the work once this controller leads, and ends it when it does not any more. Without election it
// begins at once.
func (c *controller) elect(election, work context.Context, stop context.CancelCauseFunc) {
	begin := func() {
		c.o.Log.Info("Allocating addresses of pools", "identity", c.o.Identity)
		c.q.Post(func() { c.leading = true })
		go c.ensureGossipKeyLoop(work)
		if err := c.cluster.WatchController(work, c.o.Groups); err != nil {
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
				go c.stopWhenLeaseIsLost(le, work, stop)
				begin()
			},
			OnStoppedLeading: func() {},
			OnNewLeader:      func(id string) { c.o.Log.Info("There is a leader", "identity", id) },
		},
	})
	if err != nil {
		stop(fmt.Errorf("leader election: %w", err))
		return
	}
	wait, cancel := context.WithCancel(election)
	defer cancel()
	go func() {
		// Who does not lead when the work is to end has nothing to wait for.
		<-work.Done()
		if !le.IsLeader() {
			cancel()
		}
	}()
	le.Run(wait)
}

// stopWhenLeaseIsLost ends the work before another controller may begin. client-go says that the Lease is lost only after it
// has tried to give it back: that can take RenewDeadline once more.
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

// Leading reports whether this controller leads.
func (c *controller) Leading() bool { return c.leading }

// Ready implements shell.Subject: one that waits to lead is as ready as it can be.
func (c *controller) Ready() bool { return !c.leading || c.hasSynced() }

func (c *controller) Unready() string {
	if c.Ready() {
		return ""
	}
	return "waiting for the watches of the API to sync"
}
