//go:build linux

package netns

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"towtank/agent/cnicall"
	"towtank/agent/shell"
	"towtank/e2e/machine/space"
	"towtank/scenarios/judge/invariant"
)

// This file has the backend's own requests to agents, the controller and peers. Any of these processes may stop during
// a request, because faults and the kubelet act beside the scenario's steps. The switches need no such care: only a
// step stops them, and only steps send them requests.

var (
	// errEnded marks the failure of a request to a process that the scenario has ended. That is no fault of the
	// cluster, so recordProblem ignores it. A step that needs the reply still fails.
	errEnded = errors.New("the scenario has ended the process")
	// errNotListening marks the failure of a request to a status socket that is closed. That is normal until the process
	// has started, and while it executes itself again after a change of its node.
	errNotListening = errors.New("the process is not listening")
)

// sendRequest calls send, which sends one request to the process p. The error wraps errEnded if the scenario has ended
// the process by then. It does not if the process has crashed.
func sendRequest(p *space.Process, send func() error) error {
	err := send()
	if err != nil && (p == nil || p.Terminated()) {
		return fmt.Errorf("%w: %w", errEnded, err)
	}
	return err
}

// unlessKilled returns the violations that inspect finds on the node. It discards them if a fault has killed the agent
// meanwhile, because the checks need a running agent. They are repeated when the node is quiet again.
func (m *machine) unlessKilled(inspect func() []invariant.Result) []invariant.Result {
	agent := m.agentProcess()
	if violations := inspect(); !agent.Terminated() {
		return violations
	}
	return nil
}

// requestTimeout limits each request to the status socket of an agent or the controller.
const requestTimeout = 10 * time.Second

// statusAPI is the status socket of one process of an agent or of the controller.
type statusAPI struct {
	name    string // "node NAME" or "controller"
	socket  string
	process *space.Process // nil while the node is off
}

// get requests the given path, and decodes the JSON response into result, which must be a pointer.
func (s statusAPI) get(path string, result any) error {
	return s.send(func(ctx context.Context) error { return shell.Ask(ctx, s.socket, path, result) })
}

// post sends a POST request without a body.
func (s statusAPI) post(path string) error {
	return s.send(func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://agent"+path, nil)
		if err != nil {
			return err
		}
		resp, err := cnicall.Client(s.socket).Do(req)
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s", path, resp.Status)
		}
		return nil
	})
}

func (s statusAPI) send(roundTrip func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	err := sendRequest(s.process, func() error { return roundTrip(ctx) })
	if err == nil {
		return nil
	}
	if isClosedSocket(err) && !errors.Is(err, errEnded) {
		err = fmt.Errorf("%w: %w", errNotListening, err)
	}
	return fmt.Errorf("%s: %w", s.name, err)
}

// isClosedSocket reports whether an HTTP request has failed because no server listens, or because the server has closed
// the connection. A timeout does not count.
func isClosedSocket(err error) bool {
	if failure, ok := errors.AsType[*net.OpError](err); ok {
		return !failure.Timeout()
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
