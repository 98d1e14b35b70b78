// Package cyclonus runs the generated NetworkPolicy cases of github.com/mattfenwick/cyclonus against the tank. Cyclonus
// generates the policies, predicts which Pods can connect, and compares that with probes. tank_test.go presents the
// simulator to Cyclonus as a cluster. This is a separate module, so that Towtank does not depend on Cyclonus.
//
//	go test .                            the 112 cases that Cyclonus runs by default
//	go test . -all                       all 230
//	go test . -all -ipv6 -datapath system
package cyclonus
