package cli

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"towtank/internal/try/finding"
	"towtank/internal/try/inputs"
	"towtank/internal/try/plan"
	"towtank/internal/try/plan/unchecked"
	"towtank/lib/escape"
	"towtank/scenarios/lang"
)

// reportInvalid handles an error in the input of towtank try. If the command may continue without the broken part
// (in.allowPartial), the method stores the error and returns nil. Stored errors are printed after the results, without
// duplicates. If the command may not continue, the method returns the error with the exit status exitInvalid.
func (in *tryInput) reportInvalid(err error) error {
	if !in.allowPartial {
		return &exitError{exitInvalid, err}
	}
	if !slices.ContainsFunc(in.failures, func(known error) bool { return known.Error() == err.Error() }) {
		in.failures = append(in.failures, err)
	}
	return nil
}

// incompleteNamespaces returns the namespaces that may lack objects because a part of the input could not be read. The
// single entry "" means all namespaces.
func incompleteNamespaces(found *inputs.Set) (namespaces []string) {
	for _, f := range found.Failed {
		namespaces = append(namespaces, f.Namespaces...)
		if f.Namespaces == nil {
			return []string{""}
		}
	}
	return namespaces
}

// skipFailedPart handles a failure to read one part of the input, such as a Helm chart that cannot be rendered.
// Normally it adds a "not read completely" finding to input.Unread, and returns nil.
//
// If failure.Tolerated is false, it first passes the failure's error to reportInvalid. If reportInvalid returns an
// error, skipFailedPart returns that error and adds no finding.
func (in *tryInput) skipFailedPart(input *inputs.Set, failure inputs.Failure) error {
	if !failure.Tolerated {
		if err := in.reportInvalid(failure.Err); err != nil {
			return err
		}
	}
	why, _, _ := strings.Cut(failure.Err.Error(), "\n")
	input.Unread = append(input.Unread, finding.Finding{Check: finding.InputNotRead, Key: filepath.Base(failure.Name),
		Text: escape.Line("not read completely: " + why)})
	return nil
}

// dropInvalid removes each rendered part of the input, such as a Helm chart's output, that contains an invalid object.
// The given error names the invalid objects. dropInvalid reports whether it removed a part; if so, the caller should
// build the cluster again.
//
// It never removes a manifest file that needed no rendering, or the only remaining part. It does nothing unless
// in.allowPartial is set.
func (in *tryInput) dropInvalid(err error) bool {
	found := in.last
	before := len(in.last.Files)
	for _, invalid := range plan.InvalidObjects(err) {
		i := slices.IndexFunc(found.Files, func(m lang.Manifest) bool { return m.Name == invalid.File })
		if i < 0 || !in.allowPartial || len(found.Files) == 1 || inputs.RenderedFrom(invalid.File) == "" {
			continue
		}
		f := inputs.Failure{Name: invalid.File, Err: invalid, Tolerated: found.Unresolved[invalid.File]}
		found.Unchecked = append(found.Unchecked, unchecked.Part{Key: filepath.Base(f.Name),
			Check: finding.InputNotRead, Why: f.Name + " was not read completely",
			Content: string(found.Files[i].Data)})
		found.Files = slices.Delete(found.Files, i, i+1)
		found.Failed = append(found.Failed, f)
		_ = in.skipFailedPart(found, f) // cannot fail, because allowPartial is set
	}
	return len(found.Files) < before
}

// unreadSummary returns one line of text that counts the parts of the input that failed, and the Flux and Argo CD
// references that were not followed. It returns nil if everything was read.
func unreadSummary(found *inputs.Set) []string {
	unfollowed := 0
	for _, err := range found.Referred {
		if err != nil {
			unfollowed++
		}
	}
	if len(found.Failed)+unfollowed == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%d parts with errors, and %d of %d references of Flux and Argo CD (their policies "+
		"may change any result; %d files and parts were read)", len(found.Failed), unfollowed, len(found.Referred),
		len(found.Files))}
}
