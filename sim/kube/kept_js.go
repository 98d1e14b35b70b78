package kube

// storedOnlyType returns nil: in a browser the fields of kinds without effect are not checked, as their types would be a
// tenth of the download.
func storedOnlyType(Kind, string) func() object { return nil }
