// Command soak runs towtank fuzz with Go's coverage of the agent, and then lists the functions that no seed has
// reached. Each of them needs a reason in scenarios/fuzz/soak/unreached.txt, or the run fails. It also fails if an
// invariant rule was checked too rarely, or if one of the exemptions was never used.
//
//	go run ./scenarios/fuzz/soak -- --seeds 1..1000
//
// Run it in the module's directory. The arguments after -- are passed to towtank fuzz.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/tools/cover"
)

func main() {
	dir := flag.String("counters", "", "add to the coverage in this `directory`, for a soak in several parts")
	flag.Parse()
	if err := run(*dir, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(counters string, args []string) error {
	reasons, err := readReasons(reasonsFile)
	if err != nil {
		return err
	}
	tmp, err := os.MkdirTemp("", "towtank-soak-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	if counters == "" {
		counters = tmp
	}
	if err := os.MkdirAll(counters, 0o755); err != nil {
		return err
	}
	command := func(name string, args ...string) error {
		c := exec.Command(name, args...)
		c.Env = append(os.Environ(), "GOCOVERDIR="+counters)
		c.Stdout = os.Stdout
		c.Stderr = os.Stderr
		if err := c.Run(); err != nil {
			return fmt.Errorf("%s %s: %w", name, args[0], err)
		}
		return nil
	}
	// A program writes its counters only if its main package is covered too.
	const program = "bin/towtank-cover"
	if err := command("go", "build", "-cover", "-coverpkg=./agent/...,./cmd/towtank", "-o", program,
		"./cmd/towtank"); err != nil {
		return err
	}
	args, results := ensureJSONFlag(args, tmp)
	failed := command(program, append([]string{"fuzz"}, args...)...)
	failed = errors.Join(failed, checkTally(results, counters))
	text := filepath.Join(tmp, "profile.txt")
	if err := command("go", "tool", "covdata", "textfmt", "-i", counters, "-pkg", "towtank/agent/...", "-o",
		text); err != nil {
		return errors.Join(failed, err)
	}
	profiles, err := cover.ParseProfiles(text)
	if err != nil {
		return errors.Join(failed, err)
	}
	all, err := coverageByFunction(".", profiles)
	if err != nil {
		return errors.Join(failed, err)
	}
	return errors.Join(failed, report(os.Stdout, all, reasons))
}
