// Package execerror rewords the errors that client-go returns for a command in a Pod.
package execerror

import (
	"errors"
	"fmt"
	"strings"
)

// Explain returns a short error if err says that the API server cannot connect to the Pod's kubelet, as for a node that
// has stopped. It returns any other err unchanged. The API server reports this cause only as text.
func Explain(err error) error {
	if _, cause, found := strings.Cut(fmt.Sprint(err), "error dialing backend: "); found {
		return errors.New("the API server does not reach its kubelet: " + cause)
	}
	return err
}
