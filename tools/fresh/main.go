//go:build linux

// Command fresh runs shell commands as a new user of a fresh Debian machine would. They run without root, in an empty
// environment, and in a copy of the checkout that has no git history and has a space in its path. Start it in the root
// of a checkout.
//
//	fresh [-installed COMMAND] COMMAND...
//
// A command finds only the programs that the README names. The command of -installed runs last, and finds all programs
// of this machine, such as Open vSwitch.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// nobody is the ID of the user and the group that run the commands if the caller is root.
const nobody = 65534

// systemPath has the directories in which Debian installs programs.
const systemPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// command is a shell command line to run in the copy of the checkout.
type command struct {
	line string
	// allPrograms adds systemPath to the command's PATH.
	allPrograms bool
}

func main() {
	installed := flag.String("installed", "", "run this `command` last, with all programs of this machine")
	flag.Parse()
	var commands []command
	for _, line := range flag.Args() {
		commands = append(commands, command{line: line})
	}
	if *installed != "" {
		commands = append(commands, command{line: *installed, allPrograms: true})
	}
	if len(commands) == 0 {
		fmt.Fprintln(os.Stderr, "usage: fresh [-installed COMMAND] COMMAND...")
		os.Exit(2)
	}
	// The running command receives the signal too. When it exits, run removes the copy.
	signal.Notify(make(chan os.Signal, 1), os.Interrupt, syscall.SIGTERM)
	if err := run(commands); err != nil {
		fmt.Fprintln(os.Stderr, "fresh:", err)
		os.Exit(1)
	}
}

// run runs the commands in one copy of the checkout, and stops at the first that fails.
func run(commands []command) error {
	cache, err := cacheDir()
	if err != nil {
		return err
	}
	// The path is fixed, because Go's build cache reuses a package only if its directory is unchanged.
	home := filepath.Join(cache, "fresh")
	lock, err := lockFile(home + ".lock")
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := os.RemoveAll(home); err != nil { // left over if an earlier run was killed
		return err
	}
	defer os.RemoveAll(home)
	checkout := filepath.Join(home, "my projects", "towtank")
	bin := filepath.Join(home, "bin")
	if err := errors.Join(copyCheckout(checkout), linkPrograms(bin)); err != nil {
		return err
	}
	caches, err := findGoCaches(cache)
	if err != nil {
		return err
	}
	env, err := userEnvironment(home, caches)
	if err != nil {
		return err
	}
	var user *syscall.Credential
	if os.Geteuid() == 0 {
		user = &syscall.Credential{Uid: nobody, Gid: nobody}
		if _, err := output("chown", "-R", fmt.Sprint(nobody), home, caches.build, caches.modules); err != nil {
			return err
		}
	}
	for _, c := range commands {
		path := bin
		if c.allPrograms {
			path += ":" + systemPath
		}
		shell := exec.Command("/bin/sh", "-c", c.line)
		shell.Dir = checkout
		shell.Env = append(slices.Clone(env), "PATH="+path)
		shell.Stdout = os.Stdout
		shell.Stderr = os.Stderr
		shell.SysProcAttr = &syscall.SysProcAttr{Credential: user}
		if err := shell.Run(); err != nil {
			return fmt.Errorf("%s: %w", c.line, err)
		}
	}
	return nil
}

// lockFile takes an exclusive lock on the named file, and blocks until the lock is available. Closing the returned file
// releases the lock.
func lockFile(name string) (*os.File, error) {
	f, err := os.Create(name)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(fmt.Errorf("locking %s: %w", name, err), f.Close())
	}
	return f, nil
}

// copyCheckout copies the git checkout into the given directory. It copies the tracked files, and the untracked files
// that git does not ignore.
func copyCheckout(to string) error {
	files, err := output("git", "-c", "core.quotePath=false", "ls-files", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(name string) bool {
		_, err := os.Lstat(name)
		return err != nil
	})
	if err := os.MkdirAll(to, 0o755); err != nil {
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
	return strings.Split(strings.TrimSuffix(string(out), "\n"), "\n"), nil
}
