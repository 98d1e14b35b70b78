// Package runner runs scenario files. A scenario lists what happens to a Kubernetes cluster, and what must then
// happen to its packets:
//
//	nodes n1 n2
//	pod default/client node=n1
//	pod default/web node=n2
//	settle
//	agent n2 kill
//	probe default/client -> default/web expect ok
//
// docs/reference/scenarios.md describes the language, and the folder scenarios contains Towtank's own
// files. This package is the runner behind the command towtank run. To write a test in Go, use package
// [towtank/tank]. To run scenario files as Go tests, use [towtank/scenarios/spec.RunFile].
//
// # Running a file
//
// Parse the file with [towtank/scenarios/lang.Parse], and pass it to [Run] together with [Options] and an [Observer].
// The Observer receives a [Step] for each command, an [Invariant] for each violation of the rules that every scenario
// checks, and an [End] with the overall result. Package [towtank/scenarios/report] has Observers that print text and
// JSON.
//
// A failed expectation is not an error of Run, so check the Outcome of the End. Run returns an error if the backend
// fails, or one that wraps [ErrCall] if the file is invalid.
//
// After the last command, Run repairs all faults, deletes the workloads and the network objects, and checks that
// nothing is left on the nodes. A keep command or Options.NoEnd disables this cleanup.
//
// # Backends
//
// By default, a file runs in the simulator of package [towtank/sim], where the same file and seed always give the same
// run. Another backend implements the interface [Tank], and is selected with Options.NewTank. Package
// [towtank/e2e/netns] does that for real nodes.
package runner
