package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"towtank/internal/diagnose/bundle"
	"towtank/internal/remote"
	"towtank/lib/escape"
	"towtank/lib/spelling"
)

// clusterOptions holds the flags that select a real cluster.
type clusterOptions struct{ kubeconfig, context string }

func (o *clusterOptions) flags(c *cobra.Command) {
	c.Flags().StringVar(&o.kubeconfig, "kubeconfig", "", "kubeconfig `file` (default: kubectl's)")
	c.Flags().StringVar(&o.context, "context", "", "kubeconfig `context` (default: the current one)")
}

// open connects to the selected cluster, and returns a source that reads its objects and nodes.
func (o *clusterOptions) open(ctx context.Context) (*bundle.Source, error) {
	c, err := remote.Connect(o.kubeconfig, o.context)
	if err != nil {
		return nil, &exitError{exitUnavailable, fmt.Errorf("no cluster: %w", err)}
	}
	s, err := bundle.Open(ctx, c)
	if err != nil {
		return nil, &exitError{exitUnavailable, err}
	}
	return s, nil
}

// newBundle returns the command towtank bundle, which saves a real cluster's network state in an archive.
func newBundle(t *terminal) *cobra.Command {
	o := clusterOptions{}
	file := ""
	nodes := []string(nil)
	c := &cobra.Command{
		Use:   "bundle",
		Short: "Collect a real cluster's network state for a bug report",
		Long: `Write one archive with the Kubernetes objects that affect the network, Towtank's logs and Events,
and each node's agent status, flows, routes and rules. The archive contains names, labels and
addresses. It contains no Secrets, no container arguments or environment, and no ConfigMap except
the agents' settings. The command changes nothing in the cluster.

towtank try, trace and view accept a bundle in place of manifests. They rebuild the cluster in the
simulator, and report where a real node differs from what its agent should have written.

Exit status: 0 the bundle was written, even if a node did not answer; 2 invalid arguments; 3 no
cluster, no agent, or missing permissions.`,
		Example: `  towtank bundle
  towtank bundle --context staging --nodes worker-1,worker-7 -o report.tar.gz`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return invalidf("%s: found %q, allowed: only options; -o names the file", cmd.CommandPath(), args[0])
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()
			return t.bundle(ctx, &o, file, nodes)
		},
	}
	o.flags(c)
	c.Flags().StringVarP(&file, "output", "o", "", "the `file` to write (default towtank-bundle-TIME.tar.gz)")
	c.Flags().StringSliceVar(&nodes, "nodes", nil, "read only these `nodes` (but all Kubernetes objects)")
	return c
}

// bundle saves a real cluster's network state in a diagnostic archive, called a bundle. An empty file name selects a
// name with a timestamp. The method reads the given nodes, or all nodes if the list is empty. It overwrites an existing
// file only if that file is a bundle.
func (t *terminal) bundle(ctx context.Context, o *clusterOptions, file string, nodes []string) error {
	s, err := o.open(ctx)
	if err != nil {
		return err
	}
	all := s.Nodes()
	for _, name := range nodes {
		if !slices.Contains(all, name) {
			return invalidf("--nodes: found %q, allowed: a node with an agent%s", name, spelling.Hint(name, all))
		}
	}
	nodes = slices.Compact(slices.Sorted(slices.Values(nodes)))
	if nodes == nil {
		nodes = all
	}
	now := time.Now()
	file = cmp.Or(file, now.UTC().Format("towtank-bundle-20060102-150405.tar.gz"))
	if file == stdin || existsAsNonBundle(file) {
		return invalidf("--output: found %s, allowed: a new file, or a bundle to replace", escape.Word(file))
	}
	// Write to a temporary file and rename it, so that a partial bundle never has the final name.
	f, err := os.CreateTemp(filepath.Dir(file), ".towtank-bundle-")
	if err != nil {
		return invalidf("--output %s: %w", escape.Word(file), err)
	}
	defer os.Remove(f.Name()) //nolint:errcheck // it is gone if all went well
	problems, err := t.writeBundle(ctx, s, f, nodes, now)
	if err = cmp.Or(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), file)
	}
	if err != nil {
		return &exitError{exitUnavailable, err}
	}
	for _, line := range problems {
		fmt.Fprintln(t.err, line)
	}
	fmt.Fprintf(t.out, "wrote %s; towtank try %[1]s opens it\n", escape.Word(file))
	return nil
}

// writeBundle writes a diagnostic archive of the cluster and the given nodes to w. It returns a message for each
// problem that occurred during reading. On a terminal it shows a progress line, and erases that line at the end.
func (t *terminal) writeBundle(ctx context.Context, s *bundle.Source, w io.Writer, nodes []string,
	now time.Time) ([]string, error) {
	if t.interactive {
		const erase = "\r\x1b[K"
		fmt.Fprint(t.err, "reading the Kubernetes objects")
		defer fmt.Fprint(t.err, erase)
		s.Progress = func(stage string, done, of int) {
			fmt.Fprintf(t.err, "%sreading %s: %d of %d nodes", erase, stage, done, of)
		}
	}
	return s.Write(ctx, w, nodes, now)
}

// existsAsNonBundle reports whether the path exists, but is not a regular file with an archive from towtank bundle.
func existsAsNonBundle(file string) bool {
	info, err := os.Lstat(file)
	return err == nil && (!info.Mode().IsRegular() || !isBundle(file))
}

// isBundle reports whether the file can be read as an archive from towtank bundle.
func isBundle(file string) bool {
	_, err := bundle.Read(file)
	return err == nil
}
