package kube

// storedOnlyType always returns nil in the browser build. That build omits the Go types of the kinds that have no
// effect in the simulation, because they would be a tenth of the download. The fields of these kinds are therefore not
// checked.
func storedOnlyType(Kind, string) func() object { return nil }
