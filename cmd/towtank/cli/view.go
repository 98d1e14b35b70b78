package cli

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/tools/txtar"

	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/view"
	"towtank/lib/dedent"
	"towtank/scenarios/gallery"
	"towtank/scenarios/lang"
)

// newView returns the command towtank view, which shows a simulated cluster in a browser.
func newView(t *terminal) *cobra.Command {
	port := 0
	quiet := false
	var seed uint64
	var against []string
	c := &cobra.Command{
		Use:   "view [FILE]",
		Short: "Explore a simulated cluster in a browser",
		Long: `Open a web page that shows the cluster of a scenario: its nodes, Pods and Services, the path of each
packet, and a timeline. Your actions on the page are added to the scenario shown there; the file is
not changed.

FILE may also be manifests or a bundle, as for towtank try. The page then opens with a map of who
reaches whom. With --against, the map also shows which connections are lost and gained.

The page is served to this machine only, until you press Ctrl-C.`,
		Example: `  towtank view
  towtank view builtin:tour/first.scenario
  towtank view new.yaml --against old.yaml
  kubectl get nodes,ns,pods,svc,endpointslices,ingress,netpol -A -o yaml | towtank view -`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var start *gallery.Example
			if len(against) > 0 {
				var err error
				if start, err = t.comparisonExample(cmd, args, against); err != nil {
					return err
				}
			} else if len(args) > 0 {
				p, err := t.planIfManifests(args[0])
				start = &gallery.Example{Name: filepath.Base(nameOf(args[0]))}
				if p != nil {
					start.Source, start.Table, err = scenarioAndTable(p)
				} else if err == nil {
					start, err = t.scenarioExample(args[0])
				}
				if err != nil {
					return &exitError{exitInvalid, err}
				}
			}
			if cmd.Flags().Changed("seed") {
				if start == nil || start.Table != "" {
					return invalidf("--seed needs a scenario: towtank view --seed N FILE.scenario")
				}
				start.Seed = &seed
			}
			if start != nil && start.Seed != nil && *start.Seed > maxPageSeed {
				return invalidf("seed: found %d, allowed on the page: 0 to %d", *start.Seed, maxPageSeed)
			}
			return t.view(start, port, !quiet)
		},
	}
	c.Flags().StringArrayVar(&against, "against", nil,
		"compare with the earlier manifests in this `file`, directory or git revision")
	t.input.chartFlags(c)
	c.Flags().Uint64Var(&seed, "seed", 1, `seed to run the scenario with, instead of its "# seed=N" comment`)
	c.Flags().IntVar(&port, "port", 0, "port to listen on (default: any free port)")
	c.Flags().BoolVar(&quiet, "no-browser", false, "print the address without opening a browser")
	return c
}

// maxPageSeed is the largest integer that JavaScript represents exactly.
const maxPageSeed uint64 = 1<<53 - 1

// scenarioExample returns the initial content of the web page for the scenario at path. The page cannot read files, so
// the manifests beside the scenario are appended to its text.
func (t *terminal) scenarioExample(path string) (*gallery.Example, error) {
	name, text, err := t.read(path)
	if err != nil {
		return nil, err
	}
	archive := &txtar.Archive{Comment: dedent.Spaces(text)}
	f, mistakes := lang.ParseBeside(name, archive.Comment, func(manifest string) ([]byte, error) {
		data, err := lang.FilesIn(dirOf(path))(manifest)
		isAdded := slices.ContainsFunc(archive.Files, func(f txtar.File) bool { return f.Name == manifest })
		if err == nil && !isAdded {
			archive.Files = append(archive.Files, txtar.File{Name: manifest, Data: data})
		}
		return data, err
	})
	example := &gallery.Example{Name: filepath.Base(name), Source: string(txtar.Format(archive))}
	if mistakes != nil {
		return example, nil // the page shows each mistake at its line
	}
	seed, hasSeed, err := f.Seed()
	if hasSeed {
		example.Seed = &seed
	}
	return example, err
}

// comparisonExample returns the initial content of the web page for view --against: the cluster of the newer manifests,
// with a map of the connections that are lost and gained.
func (t *terminal) comparisonExample(cmd *cobra.Command, args, against []string) (*gallery.Example, error) {
	all := slices.Concat(args, against)
	if len(args) == 0 {
		return nil, invalidf("--against needs the newer manifests as an argument: towtank view NEW --against OLD")
	}
	if i := slices.IndexFunc(all, func(a string) bool { return strings.HasSuffix(a, scenarioSuffix) }); i >= 0 {
		return nil, invalidf("%s is a scenario, but towtank view --against compares manifests", all[i])
	}
	if err := (&tryOptions{against: against}).check(args); err != nil {
		return nil, err
	}
	args, against, err := t.input.resolveInputs(cmd, args, against)
	if err != nil {
		return nil, err
	}
	planNewer, err := t.planner(args, "", plan.NewForReal)
	if err != nil {
		return nil, err
	}
	after, err := planNewer()
	if err != nil {
		return nil, err
	}
	before, err := t.plan(against, "", plan.NewForReal)
	if err == nil && t.input.inheritAddresses(after, before) {
		after, err = planNewer()
	}
	if err != nil {
		return nil, err
	}
	if err := after.CheckTestable(); err != nil && before.CheckTestable() != nil {
		return nil, &exitError{exitInvalid, err}
	}
	found, _, err := reach.Diff(before, after, 1, "")
	if err != nil {
		return nil, &exitError{exitInvalid, err}
	}
	data, err := json.Marshal(found)
	name := filepath.Base(nameOf(args[0]))
	return &gallery.Example{Name: name, Source: found.Scenario(after.File), Table: string(data)}, err
}

// scenarioAndTable simulates the cluster of plan p for the web page. It returns the text of the scenario that builds
// the cluster, and a JSON table of who can reach whom. If the cluster cannot be built, the table is empty and the error
// is nil. The web page then shows the build error at its line in the scenario.
func scenarioAndTable(p *plan.Plan) (scenario, table string, err error) {
	live, err := reach.Build(p, 1)
	if err != nil {
		return string(p.File.Format()), "", nil
	}
	found, err := reach.Find(live, reach.Options{Plan: p})
	if err != nil {
		return "", "", err
	}
	data, err := json.Marshal(found)
	return found.Scenario(p.File), string(data), err
}

// view serves the web page until the process gets SIGINT or SIGTERM. The page opens with the given example, or with the
// first built-in example if that argument is nil.
func (t *terminal) view(start *gallery.Example, port int, browser bool) error {
	handler, err := view.Handler(start)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	address, closePage, err := listenLocally(handler, port, browser)
	if err != nil {
		return err
	}
	defer closePage()
	fmt.Fprintf(t.out, "%s  (Press Ctrl-C to stop)\n", address)
	<-ctx.Done()
	return nil
}

// listenLocally serves the given page on a loopback port until closePage is called. The returned address is a URL with
// a random access key, which keeps out other users of the machine. If openBrowser is true, listenLocally also opens the
// URL in a browser.
func listenLocally(page http.Handler, port int, openBrowser bool) (address string, closePage func(), err error) {
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return "", nil, &exitError{exitUnavailable, err}
	}
	key := rand.Text()
	address = "http://" + l.Addr().String() + "/?key=" + key
	if openBrowser {
		open := map[string]string{"darwin": "open", "windows": "explorer"}[runtime.GOOS]
		if open == "" {
			open = "xdg-open"
		}
		_ = exec.Command(open, address).Start() // if no browser starts, the user can open the printed address
	}
	server := &http.Server{Handler: view.RequireKey(key, page), ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = server.Serve(l) }() // returns when the server is closed
	return address, func() { _ = server.Close() }, nil
}
