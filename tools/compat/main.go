// Command compat checks the working tree against the last release, for the two compatibility promises in
// docs/compatibility.md. Run it in the root of a clone that contains that commit. The subcommands, fastest first:
//
//	compat source     reads the sources: Go API, JSON keys and settings, routes, metrics
//	compat programs   runs the programs: commands and flags; the release's scenario files and page links
//	compat nodes      updates real nodes one by one and rolls them back, under traffic; as root
package main

import (
	_ "embed"
	"fmt"
	"os"
	"slices"
	"strings"
)

// last is the last release.
var last = release{commit: "ce98227a"}

// accepted lists the reported differences that do not break compatibility, each below a comment with the reason.
//
//go:embed accepted.txt
var accepted string

// parts maps each subcommand to its check. A check returns one message for each way in which the working tree is
// incompatible with the release r.
var parts = map[string]func(r release) (breaks []string, err error){
	"source": compareSource, "programs": comparePrograms, "nodes": updateNodes,
}

func main() {
	unknown := func(name string) bool { return parts[name] == nil }
	if len(os.Args) < 2 || slices.ContainsFunc(os.Args[1:], unknown) {
		fmt.Fprintln(os.Stderr, "usage: compat [source] [programs] [nodes]")
		os.Exit(2)
	}
	status := 0
	for _, name := range os.Args[1:] {
		breaks, err := parts[name](last)
		if err != nil {
			fmt.Fprintf(os.Stderr, "compat %s, release %s: %v\n", name, last.commit, err)
			os.Exit(2)
		}
		breaks = subtract(breaks, strings.Split(accepted, "\n"))
		if len(breaks) == 0 {
			fmt.Printf("ok    %s of %s\n", name, last.commit)
			continue
		}
		status = 1
		fmt.Printf("FAIL  %s of %s: see docs/compatibility.md\n      %s\n", name, last.commit,
			strings.Join(breaks, "\n      "))
	}
	os.Exit(status)
}

// subtract returns the entries of the first list that are not in the second list, sorted. Duplicates count: each entry
// of the second list cancels only one occurrence in the first.
func subtract(lines, others []string) (rest []string) {
	count := map[string]int{}
	for _, line := range others {
		count[line]++
	}
	for _, line := range lines {
		count[line]--
		if count[line] < 0 {
			rest = append(rest, line)
		}
	}
	slices.Sort(rest)
	return rest
}

// removedLines returns a "removed or changed" message for each line that is in the released list but not in the current
// list.
func removedLines(released, current []string) (breaks []string) {
	for _, line := range subtract(released, current) {
		breaks = append(breaks, line+": removed or changed")
	}
	return breaks
}
