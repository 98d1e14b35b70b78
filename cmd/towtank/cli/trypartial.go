package cli

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"towtank/internal/app/try/finding"
	"towtank/internal/app/try/inputs"
	"towtank/internal/app/try/plan"
	"towtank/internal/lib/escape"
	"towtank/scenarios/lang"
)

// reportInvalid handles an error in the input. If partial input is allowed, it records err once, to be reported after
// the results, and returns nil. Otherwise it returns err with the exit status exitInvalid.
func (in *tryInput) reportInvalid(err error) error {
	if !in.allowPartial {
		return &exitError{exitInvalid, err}
	}
	if !slices.ContainsFunc(in.failures, func(known error) bool { return known.Error() == err.Error() }) {
		in.failures = append(in.failures, err)
	}
	return nil
}

// incompleteNamespaces returns the namespaces in which the failed parts of the input might have created objects. The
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

// skipFailedPart adds a finding to found that the part f was not read. It returns an error instead if the failure is
// not tolerated and the command does not allow partial input.
func (in *tryInput) skipFailedPart(found *inputs.Set, f inputs.Failure) error {
	if !f.Tolerated {
		if err := in.reportInvalid(f.Err); err != nil {
			return err
		}
	}
	why, _, _ := strings.Cut(f.Err.Error(), "\n")
	found.Unread = append(found.Unread, finding.Finding{Check: finding.InputNotRead, Key: filepath.Base(f.Name),
		Text: escape.Line("not read completely: " + why)})
	return nil
}

// dropInvalid removes from the input each rendered part, such as the output of Helm, in which err reports an invalid
// object. It reports whether it removed any, in which case the caller should build again. It never removes a plain file
// or the only remaining part, and does nothing unless partial input is allowed.
func (in *tryInput) dropInvalid(err error) bool {
	found := in.last
	before := len(in.last.Files)
	for _, invalid := range plan.InvalidObjects(err) {
		i := slices.IndexFunc(found.Files, func(m lang.Manifest) bool { return m.Name == invalid.File })
		if i < 0 || !in.allowPartial || len(found.Files) == 1 || inputs.RenderedFrom(invalid.File) == "" {
			continue
		}
		f := inputs.Failure{Name: invalid.File, Err: invalid, Tolerated: found.Unresolved[invalid.File]}
		found.Unchecked = append(found.Unchecked, plan.Unchecked{Key: filepath.Base(f.Name),
			Check: finding.InputNotRead, Why: f.Name + " was not read completely",
			Content: string(found.Files[i].Data)})
		found.Files = slices.Delete(found.Files, i, i+1)
		found.Failed = append(found.Failed, f)
		_ = in.skipFailedPart(found, f) // cannot fail, because allowPartial is set
	}
	return len(found.Files) < before
}

// unreadSummary returns one line that counts the failed parts of the input and the references that were not followed.
// It returns nil if everything was read.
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
