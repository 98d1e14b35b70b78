package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"towtank/agent/config/settings"
	"towtank/agent/shell"
	"towtank/datapath"
)

// uninstallRounds is the maximum number of times that Uninstall reads the node and deletes the objects found. Several
// rounds are needed because one object can block the deletion of another.
const uninstallRounds = 5

// uninstallConnectTimeout is how long Uninstall waits for Open vSwitch.
const uninstallConnectTimeout = 10 * time.Second

// Uninstall removes the flows, ports, routes, rules, addresses and state files that agents have created on the node.
// Running Pods lose their network. No agent may be running. Uninstall returns an error if objects remain.
func Uninstall(ctx context.Context, o Options) error {
	o.Settings = &settings.File{} // the cleanup does not depend on the settings
	n := &node{o: o, q: shell.NewQueue(), dispatch: func(any) {}}
	defer n.close()
	connectCtx, cancel := context.WithTimeout(ctx, uninstallConnectTimeout)
	defer cancel()
	if err := n.openSwitch(connectCtx, ""); err != nil {
		// If OVS never ran or was removed first, continue and clean up only the host.
		if _, statErr := os.Stat(o.Database); !errors.Is(statErr, fs.ErrNotExist) {
			return fmt.Errorf("connect to Open vSwitch: %w", err)
		}
		o.Log.Info("Open vSwitch is not running; skipping the cleanup of its database", "bridge", o.Bridge)
	}
	if err := n.openKernel(); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go n.q.Run(ctx)
	var failed error
	for range uninstallRounds {
		objs, err := n.ownedObjects(ctx)
		if err != nil {
			return err
		}
		if len(objs) == 0 {
			return errors.Join(emptyDir(o.StateDir), emptyDir(o.AddressDir))
		}
		o.Log.Info("Removing Towtank's datapath objects from the node", "objects", len(objs))
		failed = n.remove(ctx, objs)
		if failed != nil && !waitToRetry(ctx) {
			break
		}
	}
	if failed == nil {
		failed = errors.New("something keeps recreating it; is an agent still running?")
	}
	return fmt.Errorf("failed to remove Towtank's datapath objects from the node: %w", failed)
}

// emptyDir removes the contents of dir, but not dir itself, which may be a mount point.
func emptyDir(dir string) error {
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, f := range files {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, f.Name())))
	}
	return err
}

// ownedObjects returns the objects that agents have created on the host and, if OVS is connected, on the switch.
func (n *node) ownedObjects(ctx context.Context) ([]datapath.Object, error) {
	var all []datapath.Object
	dumps := []func(func([]datapath.Object, error)){n.kernel.Dump}
	if n.sw != nil {
		dumps = append(dumps, n.sw.Dump)
	}
	for _, dump := range dumps {
		objs, err := awaitResult(ctx, dump)
		if err != nil {
			return nil, fmt.Errorf("reading the node: %w", err)
		}
		all = append(all, objs...)
	}
	return all, nil
}

// remove deletes the given objects from the switch and the host, in the same order in which a running agent would. It
// returns the errors of all deletions that failed.
func (n *node) remove(ctx context.Context, objs []datapath.Object) error {
	slices.SortStableFunc(objs, func(a, b datapath.Object) int {
		return cmp.Compare(datapath.Rank(b.Kind()),
			datapath.Rank(a.Kind()))
	})
	var failed error
	for stage := datapath.StageBundle; stage <= datapath.StageHostDelete; stage++ {
		var ops []datapath.Op
		for _, o := range objs {
			if datapath.StageOf(o.Kind(), true) == stage {
				ops = append(ops, datapath.Op{Old: o})
			}
		}
		if len(ops) == 0 {
			continue
		}
		apply := n.kernel.Apply
		if stage != datapath.StageHostDelete {
			apply = n.sw.Apply
		}
		results, err := awaitResult(ctx, func(done func([]datapath.OpResult, error)) {
			apply(stage, ops, func(r []datapath.OpResult) { done(r, nil) })
		})
		if err != nil {
			return err
		}
		for i, r := range results {
			if r.Outcome != datapath.Done {
				failed = errors.Join(failed, fmt.Errorf("%s is %s: %w", ops[i].Key(), r.Outcome, r.Err))
			}
		}
	}
	return failed
}

// awaitResult turns an asynchronous call into a blocking one. It calls the function start, and returns the values that
// start passes to its callback. If ctx ends first, it returns the context's error.
func awaitResult[T any](ctx context.Context, start func(done func(T, error))) (T, error) {
	type result struct {
		value T
		err   error
	}
	c := make(chan result, 1)
	start(func(v T, err error) { c <- result{v, err} })
	select {
	case r := <-c:
		return r.value, r.err
	case <-ctx.Done():
		var none T
		return none, ctx.Err()
	}
}
