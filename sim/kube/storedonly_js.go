package kube

// storedOnlyType always returns nil in the browser build, so the fields of kinds that are only stored are not checked.
// Their Go types would be a tenth of the download.
func storedOnlyType(Kind, string) func() object { return nil }
