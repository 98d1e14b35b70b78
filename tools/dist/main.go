// Command dist builds the release artifacts: archives and Debian packages of the towtank command, the container images,
// the Helm chart, the manifests, and their checksums. It needs no container engine. It is a separate module, so that
// programs that import Towtank do not inherit its dependencies.
//
//	make dist
//	make dist DIST="-parts cli -platforms linux/amd64"
//	make push REGISTRY=registry.example/network
package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

var (
	allParts     = []string{"cli", "towtank", "towtank-ovs", "chart"}
	allPlatforms = []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64"}
)

// release holds the settings and directories for one run of dist.
type release struct {
	ctx       context.Context
	root      string // the root of the checkout
	source    string // the source tree from which the programs are built
	out, work string
	cache     string // the directory that caches the Debian layers
	version   string
	tag       string    // the images' tag
	time      time.Time // the modification time of all packed files: the commit time
	platforms []platform
}

type platform struct{ os, arch string }

func main() {
	log.SetFlags(0)
	log.SetPrefix("dist: ")
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string) error {
	r := &release{ctx: ctx}
	f := flag.NewFlagSet("dist", flag.ExitOnError)
	f.StringVar(&r.root, "root", ".", "the `directory` of the checkout")
	f.StringVar(&r.out, "o", "dist", "the `directory` to write to")
	f.StringVar(&r.source, "source", "", "the `directory` whose programs are built, if not the checkout")
	f.StringVar(&r.tag, "tag", "", "the images' tag, if not the version")
	f.StringVar(&r.cache, "cache", "", "a `directory` that keeps Debian's layers; without one they are fetched anew")
	parts := f.String("parts", strings.Join(allParts, ","), "what to make; towtank and towtank-ovs are the images")
	platforms := f.String("platforms", strings.Join(allPlatforms, ","), "for what")
	registry := f.String("push", "", "make nothing, and push the images and the chart to this `registry`")
	_ = f.Parse(args) // exits on error
	wanted, err := parseList("-parts", *parts, allParts)
	if err != nil {
		return err
	}
	names, err := parseList("-platforms", *platforms, allPlatforms)
	if err != nil {
		return err
	}
	for _, name := range names {
		system, arch, _ := strings.Cut(name, "/")
		r.platforms = append(r.platforms, platform{system, arch})
	}
	if r.work, err = os.MkdirTemp("", "towtank-dist-"); err != nil {
		return err
	}
	defer os.RemoveAll(r.work)
	if err := r.prepare(); err != nil {
		return err
	}
	if *registry != "" {
		return r.push(*registry)
	}
	return r.make(wanted)
}

// parseList splits a comma-separated flag value. If an item is not one of the allowed values, it returns an error that
// names the flag.
func parseList(flag, list string, allowed []string) ([]string, error) {
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(allowed, name) {
			return nil, fmt.Errorf("%s: found %q, allowed: %s", flag, name, strings.Join(allowed, ", "))
		}
	}
	return names, nil
}

// prepare reads the version from Chart.yaml, and applies defaults to unset flags. It sets r.time to the time of the
// last commit, or to the current time if git cannot provide that.
func (r *release) prepare() error {
	chart, err := os.ReadFile(filepath.Join(r.root, "deploy/chart/Chart.yaml"))
	if err != nil {
		return err
	}
	m := regexp.MustCompile(`(?m)^version: (\S+)`).FindSubmatch(chart)
	if m == nil {
		return errors.New("deploy/chart/Chart.yaml: version: is required")
	}
	r.version, r.time = string(m[1]), time.Now()
	r.tag = cmp.Or(r.tag, r.version)
	r.source = cmp.Or(r.source, r.root)
	r.cache = cmp.Or(r.cache, r.work)
	committed, _ := exec.Command("git", "-C", r.root, "log", "-1", "--format=%ct").Output() // git may be unavailable
	if seconds, err := strconv.ParseInt(strings.TrimSpace(string(committed)), 10, 64); err == nil {
		r.time = time.Unix(seconds, 0)
	}
	return nil
}

// make builds the named parts of the release, such as "cli" or "chart", and then writes the checksums.
func (r *release) make(parts []string) error {
	// Report missing tools before spending minutes on compilation.
	needs := map[string]string{"chart": "helm", "towtank": "mmdebstrap", "towtank-ovs": "mmdebstrap"}
	for _, part := range parts {
		if tool := needs[part]; tool != "" {
			if _, err := exec.LookPath(tool); err != nil {
				return fmt.Errorf("%s needs %s, which is not installed; -parts leaves it out", part, tool)
			}
		}
	}
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	for _, part := range parts {
		do := func() error { return r.image(part) }
		switch part {
		case "cli":
			do = r.commandLine
		case "chart":
			do = r.chart
		}
		if err := do(); err != nil {
			return fmt.Errorf("%s: %w", part, err)
		}
	}
	return r.checksums()
}

// outputPath returns the path of an artifact in the output directory, and logs the path to show progress.
func (r *release) outputPath(format string, a ...any) string {
	path := filepath.Join(r.out, fmt.Sprintf(format, a...))
	log.Print(path)
	return path
}

// command runs a program with the extra environment variables in env, and returns the program's standard output. The
// error includes the program's standard error.
func (r *release) command(env []string, name string, args ...string) ([]byte, error) {
	c := exec.CommandContext(r.ctx, name, args...)
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) } // lets the program clean up
	var stderr strings.Builder
	c.Env, c.Stderr = append(os.Environ(), env...), &stderr
	out, err := c.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", name, err, strings.TrimSpace(stderr.String()))
	}
	return out, err
}

// build compiles the named programs from cmd/ for the platform p, and returns the directory of the binaries.
func (r *release) build(p platform, programs ...string) (string, error) {
	dir := filepath.Join(r.work, p.os+"_"+p.arch)
	var packages []string
	for _, name := range programs {
		packages = append(packages, "./cmd/"+name)
	}
	return dir, r.compile(p, r.source, dir, packages...)
}

// compile builds the given packages as static binaries for platform p, and writes them to dir. The module parameter is
// the directory of the packages' Go module.
func (r *release) compile(p platform, module, dir string, packages ...string) error {
	args := []string{"build", "-C", module, "-trimpath", "-buildvcs=auto", "-ldflags=-s -w", "-o", dir + "/"}
	env := []string{"CGO_ENABLED=0", "GOOS=" + p.os, "GOARCH=" + p.arch}
	_, err := r.command(env, "go", append(args, packages...)...)
	return err
}

func (r *release) chartName() string { return "towtank-" + r.version + ".tgz" }

// chart packages the Helm chart, and copies the manifests that are generated from it to the output directory.
func (r *release) chart() error {
	r.outputPath("%s", r.chartName())
	if _, err := r.command(nil, "helm", "package", filepath.Join(r.root, "deploy/chart"), "-d", r.out); err != nil {
		return err
	}
	for _, name := range []string{
		"towtank.yaml", "uninstall.yaml",
	} {
		data, err := os.ReadFile(filepath.Join(r.root, "deploy", name))
		if err == nil {
			err = os.WriteFile(r.outputPath("%s", filepath.Base(name)), data, 0o644)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checksums writes checksums.txt, which lists every file in the output directory in the format of sha256sum.
func (r *release) checksums() error {
	const name = "checksums.txt"
	entries, err := os.ReadDir(r.out)
	if err != nil {
		return err
	}
	var list []byte
	for _, e := range entries {
		if e.Name() == name || !e.Type().IsRegular() {
			continue
		}
		data, err := os.ReadFile(filepath.Join(r.out, e.Name()))
		if err != nil {
			return err
		}
		list = fmt.Appendf(list, "%x  %s\n", sha256.Sum256(data), e.Name())
	}
	return os.WriteFile(r.outputPath(name), list, 0o644)
}
