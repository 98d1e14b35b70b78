// Package cyclonus runs the generated NetworkPolicy cases of github.com/mattfenwick/cyclonus against the tank. Cyclonus
// makes the policies, predicts who reaches whom, and compares; the tank is its cluster. It is a module of its own, so
// that Towtank does not depend on Cyclonus.
//
//	go test .                            the 112 cases that Cyclonus runs by default
//	go test . -all                       all 230
//	go test . -all -ipv6 -datapath system
package cyclonus
