// Package cnicall is how the CNI plugin calls the agent of its node. The plugin is started for each call, so this
// package needs little: whatever is linked into the plugin is paid for with every Pod.
package cnicall

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"

	"towtank/agent/boundary"
)

// DefaultSocket is where the CNI plugin finds the agent.
const DefaultSocket = "/run/towtank/cni.sock"

// Request is what the plugin sends: HTTP POST /cni with this as JSON, over a unix socket.
type Request struct {
	Command      string                `json:"command"` // CNI_COMMAND
	ContainerID  string                `json:"containerID"`
	Network      string                `json:"network"` // name of the network configuration
	Netns        string                `json:"netns"`
	Ifname       string                `json:"ifname"`
	PodNamespace string                `json:"podNamespace"`
	PodName      string                `json:"podName"`
	PodUID       string                `json:"podUID,omitempty"`
	Wire         boundary.Wire         `json:"wire"`
	Device       *boundary.Device      `json:"device,omitempty"`
	Given        *boundary.Given       `json:"given,omitempty"`
	Prev         *Answer               `json:"prev,omitempty"`
	Valid        []boundary.Attachment `json:"valid,omitempty"`
}

// Answer is what the agent answers: Code 0 is success.
type Answer struct {
	Code          int              `json:"code,omitempty"`
	Msg           string           `json:"msg,omitempty"`
	HostInterface string           `json:"hostInterface,omitempty"`
	Ifname        string           `json:"ifname,omitempty"`
	Netns         string           `json:"netns,omitempty"`
	MAC           string           `json:"mac,omitempty"`
	IPs           []netip.Prefix   `json:"ips,omitempty"`
	Gateways      []netip.Addr     `json:"gateways,omitempty"`
	Routes        []boundary.Route `json:"routes,omitempty"`

	Unheard bool `json:"-"` // no agent listens: the request was never sent
}

// Client returns a client of a server on a unix socket.
func Client(socket string) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", socket)
		},
	}}
}

// Reply is the answer as the agent gave it.
func (a *Answer) Reply() boundary.CNIReply {
	if a.Code != 0 {
		return boundary.CNIReply{Err: &boundary.CNIError{Code: a.Code, Msg: a.Msg}}
	}
	return boundary.CNIReply{Result: a.Result()}
}

// Result is what an ADD made.
func (a *Answer) Result() *boundary.CNIResult {
	return &boundary.CNIResult{HostInterface: a.HostInterface, Ifname: a.Ifname, Netns: a.Netns, MAC: a.MAC, IPs: a.IPs,
		Gateways: a.Gateways, Routes: a.Routes}
}

// AnswerOf is a reply of the agent as it is sent.
func AnswerOf(r boundary.CNIReply) *Answer {
	a := &Answer{}
	if r.Err != nil {
		a.Code = r.Err.Code
		a.Msg = r.Err.Msg
	}
	if x := r.Result; x != nil {
		a.HostInterface = x.HostInterface
		a.Ifname = x.Ifname
		a.Netns = x.Netns
		a.MAC = x.MAC
		a.IPs = x.IPs
		a.Gateways = x.Gateways
		a.Routes = x.Routes
	}
	return a
}

// Send makes a call to the agent behind a socket. An agent that cannot be reached is an answer too: try
// again later.
func Send(ctx context.Context, socket string, r Request) *Answer {
	later := func(err error) *Answer {
		return &Answer{Code: boundary.CNITryAgainLater, Msg: fmt.Sprintf("the agent at %s: %v", socket, err)}
	}
	body, err := json.Marshal(r)
	if err != nil {
		return later(err)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://agent/cni", bytes.NewReader(body))
	if err != nil {
		return later(err)
	}
	resp, err := Client(socket).Do(req)
	if err != nil {
		a := later(err)
		var op *net.OpError
		a.Unheard = errors.As(err, &op) && op.Op == "dial"
		return a
	}
	defer resp.Body.Close() //nolint:errcheck // nothing can be done about it
	if resp.StatusCode != http.StatusOK {
		return later(fmt.Errorf("HTTP status %s", resp.Status))
	}
	var a Answer
	if err := json.NewDecoder(resp.Body).Decode(&a); err != nil {
		return later(err)
	}
	return &a
}
