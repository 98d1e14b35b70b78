//go:build !linux

package reexec

import (
	"errors"
)

func execSelf() error { return errors.ErrUnsupported }
