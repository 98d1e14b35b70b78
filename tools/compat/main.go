// Command compat checks the two promises of docs/compatibility.md against the released commits. It runs in the root of
// a clone that has them. Each part is quicker than the next:
//
//	compat source     reads the sources: Go API, JSON keys and settings, routes, metrics
//	compat programs   runs the programs: commands and flags; the releases' scenario files, records and page links
//	compat try        runs the tests of towtank try, and compares each exit status with that of the releases
//	compat nodes      updates real nodes one by one and rolls them back, under traffic; as root
package main

import (
	_ "embed"
	"fmt"
	"os"
	"slices"
	"strings"
)

// releases are the released commits, the oldest first.
var releases = []release{
	{commit: "4fbce76", skipGoAPI: true, upgrade: gnostic},
	{commit: "3c1e34c", upgrade: gnostic},
	{commit: "72f57327"},
	{commit: "efb23363"},
	{commit: "f31c1351"},
	{commit: "013b43f8"},
}

// gnostic is imported by most of client-go. The first releases have version 0.7.0.
const gnostic = "github.com/google/gnostic-models@v0.7.1"

// accepted has the differences that are no break, each below a comment that says why.
//
//go:embed accepted.txt
var accepted string

// parts return what a release has and the working tree lacks, one line for each.
var parts = map[string]func(r release) (breaks []string, err error){
	"source": compareSource, "programs": comparePrograms, "try": compareTry, "nodes": updateNodes,
}

func main() {
	unknown := func(name string) bool { return parts[name] == nil }
	if len(os.Args) < 2 || slices.ContainsFunc(os.Args[1:], unknown) {
		fmt.Fprintln(os.Stderr, "usage: compat [source] [programs] [try] [nodes]")
		os.Exit(2)
	}
	status := 0
	for _, name := range os.Args[1:] {
		for _, r := range releases {
			breaks, err := parts[name](r)
			if err != nil {
				fmt.Fprintf(os.Stderr, "compat %s, release %s: %v\n", name, r.commit, err)
				os.Exit(2)
			}
			breaks = subtract(breaks, strings.Split(accepted, "\n"))
			if len(breaks) == 0 {
				fmt.Printf("ok    %s of %s\n", name, r.commit)
				continue
			}
			status = 1
			fmt.Printf("FAIL  %s of %s: see docs/compatibility.md\n      %s\n", name, r.commit,
				strings.Join(breaks, "\n      "))
		}
	}
	os.Exit(status)
}

// subtract returns some lines, sorted, less others. A line that is there twice has to be among the others twice.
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

// removedLines says of each line of a release that the working tree lacks that it is gone.
func removedLines(released, current []string) (breaks []string) {
	for _, line := range subtract(released, current) {
		breaks = append(breaks, line+": removed or changed")
	}
	return breaks
}
