// Package cnicall defines the protocol between the CNI plugin and the agent on its node, and implements the client; see
// [Send]. The plugin is a new process for each call, so this package keeps its dependencies small: they add to the
// start-up time of every Pod.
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

// DefaultSocket is the default path of the Unix socket on which the agent serves CNI requests.
const DefaultSocket = "/run/towtank/cni.sock"

// Request is the JSON body that the plugin sends to the agent with POST /cni. Its fields correspond to those of
// boundary.CNIRequest.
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

// Answer is the JSON body of the agent's response. Code is a CNI error code, or 0 on success.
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

	Unheard bool `json:"-"` // Send could not connect to the agent, so the request was never sent
}

// Client returns an HTTP client that sends all requests to the Unix socket at the path socket.
func Client(socket string) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", socket)
		},
	}}
}

// Reply converts the answer to a boundary.CNIReply. The reply has an error if Code is not 0, and a result otherwise.
func (a *Answer) Reply() boundary.CNIReply {
	if a.Code != 0 {
		return boundary.CNIReply{Err: &boundary.CNIError{Code: a.Code, Msg: a.Msg}}
	}
	return boundary.CNIReply{Result: a.Result()}
}

// Result returns the fields of the answer that describe the interface set up by a CNI ADD.
func (a *Answer) Result() *boundary.CNIResult {
	return &boundary.CNIResult{HostInterface: a.HostInterface, Ifname: a.Ifname, Netns: a.Netns, MAC: a.MAC, IPs: a.IPs,
		Gateways: a.Gateways, Routes: a.Routes}
}

// AnswerOf converts the agent's reply r to the Answer that is sent to the CNI plugin as JSON.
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

// Send sends the CNI request r to the agent that listens on the given Unix socket, and returns the agent's response.
// Any transport error is returned as an Answer with the code CNITryAgainLater.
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
