package shell

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"towtank/agent/boundary"
	"towtank/agent/cnicall"
)

// maxCallBytes limits the body of a CNI request.
const maxCallBytes = 1 << 20

// Requests serves CNI calls on a unix socket.
type Requests struct {
	q      *Queue
	handle func(any)
	server *http.Server
	path   string
}

// ServeRequests listens for CNI calls on a unix socket at the given path. It passes each call to the function handle as
// a *boundary.CNIRequest, on the goroutine of the queue q. It replaces a socket left by an earlier process.
func ServeRequests(q *Queue, path string, handle func(any)) (*Requests, error) {
	// Only the owner may use the socket, because a caller can reconfigure the network of every Pod on the node.
	l, err := listenUnix(path)
	if err != nil {
		return nil, fmt.Errorf("CNI %w", err)
	}
	r := &Requests{q: q, handle: handle, path: path}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /cni", r.serve)
	r.server = &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	go func() { _ = r.server.Serve(l) }() // ends with Close
	return r, nil
}

// Close stops the server and closes its connections. It does not cancel the calls that were already posted to the loop.
func (r *Requests) Close() error { return r.server.Close() }

func (r *Requests) serve(w http.ResponseWriter, req *http.Request) {
	var call cnicall.Request
	if err := json.NewDecoder(http.MaxBytesReader(w, req.Body, maxCallBytes)).Decode(&call); err != nil {
		http.Error(w, "failed to decode the CNI request: "+err.Error(), http.StatusBadRequest)
		return
	}
	answer := make(chan boundary.CNIReply, 1)
	c := &boundary.CNIRequest{
		Verb: boundary.CNIVerb(call.Command), Attachment: boundary.Attachment{ContainerID: call.ContainerID,
			Ifname: call.Ifname},
		Network: call.Network, Netns: call.Netns, PodNamespace: call.PodNamespace, PodName: call.PodName,
		PodUID: call.PodUID, Valid: call.Valid, Given: call.Given, Wire: call.Wire, Device: call.Device,
		Reply: func(r boundary.CNIReply) { answer <- r },
	}
	if call.Prev != nil {
		c.PrevResult = call.Prev.Result()
	}
	r.q.Post(func() { r.handle(c) })
	select {
	case reply := <-answer:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(cnicall.AnswerOf(reply)) // the plugin is gone if this fails
	case <-req.Context().Done():
	}
}
