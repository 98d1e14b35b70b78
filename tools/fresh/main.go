//go:build linux

// Command fresh runs make as a new user of a fresh Debian machine would: in a copy of the checkout without its history,
// without root, and with only the programs that the README names. It runs in the root of a checkout.
//
//	fresh TARGET...
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// nobody is the user and group that root runs make as.
const nobody = 65534

// inherited are settings of the go command that may be in a file of the caller's, which the new user lacks.
var inherited = []string{"GOFLAGS", "GOPROXY", "GOSUMDB", "GONOSUMDB", "GONOPROXY", "GOINSECURE"}

func main() {
	signal.Notify(make(chan os.Signal, 1), os.Interrupt, syscall.SIGTERM) // make gets it too, and then run cleans up
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "fresh:", err)
		os.Exit(1)
	}
}

func run(targets []string) error {
	home, err := os.MkdirTemp("", "towtank-fresh-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(home)
	checkout, bin := filepath.Join(home, "towtank"), filepath.Join(home, "bin")
	if err := errors.Join(copyCheckout(checkout), linkPrograms(bin)); err != nil {
		return err
	}
	caches, err := goCaches()
	if err != nil {
		return err
	}
	c := exec.Command(filepath.Join(bin, "make"), targets...)
	c.Dir, c.Stdout, c.Stderr = checkout, os.Stdout, os.Stderr
	c.Env = append(slices.DeleteFunc(os.Environ(), isOurs), "PATH="+bin, "HOME="+home, "GOCACHE="+caches[0],
		"GOMODCACHE="+caches[1])
	for _, name := range inherited {
		value, err := output("go", "env", name)
		if err != nil {
			return err
		}
		c.Env = append(c.Env, name+"="+value[0])
	}
	if os.Geteuid() == 0 {
		if _, err := output("chown", append([]string{"-R", fmt.Sprint(nobody), home}, caches...)...); err != nil {
			return err
		}
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	if err := c.Run(); err != nil {
		return fmt.Errorf("make %s: %w", strings.Join(targets, " "), err)
	}
	return nil
}

// isOurs reports whether a variable is one that a new user has not set.
func isOurs(variable string) bool {
	return slices.ContainsFunc([]string{"TOWTANK_", "MAKE", "MFLAGS=", "XDG_", "GOPATH=", "KUBECONFIG="},
		func(prefix string) bool { return strings.HasPrefix(variable, prefix) })
}

// goCaches returns the build cache and the module cache. Root's own are closed to other users, so root gets the ones
// that .ci/run uses.
func goCaches() ([]string, error) {
	if os.Geteuid() != 0 {
		return output("go", "env", "GOCACHE", "GOMODCACHE")
	}
	dir := os.Getenv("TOWTANK_CACHE")
	if dir == "" {
		dir = "/var/cache/towtank"
	}
	caches := []string{filepath.Join(dir, "go-build"), filepath.Join(dir, "go-mod")}
	return caches, errors.Join(os.MkdirAll(caches[0], 0o755), os.MkdirAll(caches[1], 0o755))
}

// copyCheckout copies the files that git would commit.
func copyCheckout(to string) error {
	files, err := output("git", "-c", "core.quotePath=false", "ls-files", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(name string) bool {
		_, err := os.Lstat(name)
		return err != nil
	})
	if err := os.Mkdir(to, 0o755); err != nil {
		return err
	}
	_, err = output("cp", append([]string{"--parents", "--no-dereference", "--target-directory", to}, files...)...)
	return err
}

// output runs a program, and returns the lines that it prints.
func output(program string, args ...string) ([]string, error) {
	c := exec.Command(program, args...)
	c.Stderr = os.Stderr
	out, err := c.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n"), nil
}
