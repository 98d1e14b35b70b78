//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"towtank/e2e/machine/prereq"
)

// checkRequirements returns an error if this machine lacks something that the tests need. It first installs missing
// software, if apt-get is available. Once all software is present, it checks the kernel's features.
func checkRequirements(ctx context.Context, out io.Writer) error {
	if err := ensureSoftware(ctx, out, prereq.CNIPath); err != nil {
		return err
	}
	return missingError(prereq.MissingFeatures())
}

// ensureSoftware installs the software that the tests need, if some is missing and the machine has apt-get. It returns
// an error that lists the software that is still missing.
func ensureSoftware(ctx context.Context, out io.Writer, cniPath string) error {
	missing := prereq.MissingSoftware(cniPath)
	packages := packagesOf(missing)
	if _, err := exec.LookPath("apt-get"); err != nil || len(packages) == 0 {
		return missingError(missing)
	}
	fmt.Fprintln(out, "e2e: installing", strings.Join(packages, " "))
	install := append([]string{"install", "-yq", "--no-install-recommends"}, packages...)
	for _, args := range [][]string{{"update", "-q"}, install} {
		apt := exec.CommandContext(ctx, "apt-get", args...)
		apt.Stdin = os.Stdin
		apt.Stdout = out
		apt.Stderr = out
		if err := apt.Run(); err != nil {
			return errors.Join(fmt.Errorf("apt-get %s: %w", args[0], err), missingError(missing))
		}
	}
	return missingError(prereq.MissingSoftware(cniPath))
}

func packagesOf(missing []prereq.Missing) (packages []string) {
	for _, m := range missing {
		if m.Package != "" && !slices.Contains(packages, m.Package) {
			packages = append(packages, m.Package)
		}
	}
	return packages
}

// missingError returns an error that lists the missing requirements and the packages to install, or nil if there are
// none.
func missingError(missing []prereq.Missing) error {
	if len(missing) == 0 {
		return nil
	}
	var text strings.Builder
	text.WriteString("this machine lacks:")
	for _, m := range missing {
		fmt.Fprintf(&text, "\n  - %s", m.Description)
	}
	if packages := packagesOf(missing); len(packages) > 0 {
		fmt.Fprintf(&text, "\nOn Debian, install these packages: %s", strings.Join(packages, " "))
	}
	return errors.New(text.String())
}

// printOptionalFeatures prints whether the kernel has each optional feature, and why tests will be skipped if not.
func printOptionalFeatures(out io.Writer) {
	for _, f := range []prereq.Feature{prereq.KernelDatapath, prereq.VLAN, prereq.WireGuard} {
		if err := f.Probe(); err != nil {
			reason, _, _ := strings.Cut(err.Error(), "\n")
			fmt.Fprintf(out, "e2e: skipping the tests that need %s (%s)\n", f.Name, reason)
		} else {
			fmt.Fprintf(out, "e2e: the kernel has %s\n", f.Name)
		}
	}
}
