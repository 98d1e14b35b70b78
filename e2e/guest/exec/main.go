// Command exec runs a program as root in a virtual machine. It is mainly for tests and benchmarks that need the kernel
// datapath or another Linux version. The guest gets a copy of ./testdata, and the environment variables that begin with
// TOWTANK_.
//
//	go build -o bin/ ./cmd/... ./e2e/guest/exec
//	TOWTANK_PROGRAMS=$PWD/bin go test -exec "$PWD/bin/exec -linux 5.10" ./datapath/linux
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"towtank/e2e/guest"
	"towtank/e2e/machine/programs"
	"towtank/lib/cleanup"
)

func main() {
	status, err := run()
	cleanup.Run()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = 3
	}
	os.Exit(status)
}

func run() (int, error) {
	var s guest.System
	var job guest.Job
	flag.StringVar(&s.Linux, "linux", guest.Default.Linux, strings.Join(guest.LinuxVersions(), ", "))
	flag.StringVar(&s.OpenVSwitch, "openvswitch", guest.Default.OpenVSwitch,
		strings.Join(guest.OpenVSwitchVersions(), ", "))
	flag.Func("with", "a `file` or directory to copy into the guest; may be repeated", func(name string) error {
		abs, err := filepath.Abs(name)
		job.Files = append(job.Files, abs)
		return err
	})
	flag.Parse()
	if flag.NArg() == 0 {
		return 0, errors.New("usage: exec [-linux VERSION] [-openvswitch VERSION] [-with FILE] PROGRAM [ARGUMENT...]")
	}
	var err error
	if job.Dir, err = os.Getwd(); err != nil {
		return 0, err
	}
	if _, err := os.Stat("testdata"); err == nil {
		job.Files = append(job.Files, filepath.Join(job.Dir, "testdata"))
	}
	job.Program = flag.Arg(0)
	// Drop -test.testlogfile, which go test sets to a path that exists only on the host.
	job.Args = slices.DeleteFunc(flag.Args()[1:],
		func(a string) bool { return strings.HasPrefix(a, "-test.testlogfile") })
	job.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return !strings.HasPrefix(v, "TOWTANK_") || strings.HasPrefix(v, programs.DirVariable+"=")
	})
	image, err := guest.NewImage(s, job, os.Stderr)
	if err != nil {
		return 0, err
	}
	defer image.Close()
	g, err := image.Boot()
	if err != nil {
		return 0, err
	}
	defer g.Close()
	_, _ = io.Copy(os.Stdout, g.Port) // returns when the guest stops
	status, err := g.Wait()
	if status != 0 || err != nil {
		fmt.Fprintln(os.Stderr, g.Console())
	}
	return status, err
}
