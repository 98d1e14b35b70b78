package apiserver

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// encoding is how a watch is written.
type encoding int

const (
	encodingJSON encoding = iota
	// encodingProtobuf is for who accepts it, and for Kubernetes' own kinds: those of a CustomResourceDefinition have JSON only.
	encodingProtobuf
	numEncodings
)

const protobufType = "application/vnd.kubernetes.protobuf"

// encodingOf returns what a client gets that watches objects such as this one.
func encodingOf(r *http.Request, example runtime.Object) encoding {
	if _, ok := example.(marshaler); ok && strings.Contains(r.Header.Get("Accept"), protobufType) {
		return encodingProtobuf
	}
	return encodingJSON
}

type marshaler interface{ Marshal() ([]byte, error) }

func (e encoding) contentType() string {
	if e == encodingProtobuf {
		return protobufType + ";stream=watch"
	}
	return "application/json"
}

// encodeObject returns an object as it is in an event.
func (e encoding) encodeObject(o runtime.Object) ([]byte, error) {
	if e == encodingJSON {
		return encode(o)
	}
	m, ok := o.(marshaler)
	if !ok {
		return nil, fmt.Errorf("object of type %T: it has no protobuf", o)
	}
	gvks, _, err := wireScheme.ObjectKinds(o)
	if err != nil {
		return nil, fmt.Errorf("object of type %T: %w", o, err)
	}
	u := runtime.Unknown{}
	u.APIVersion, u.Kind = gvks[0].ToAPIVersionAndKind()
	if u.Raw, err = m.Marshal(); err != nil {
		return nil, err
	}
	b, err := u.Marshal()
	return append([]byte("k8s\x00"), b...), err
}

// encodeEvent returns what a watch sends: a line of JSON, or the length (four bytes) and a message.
func (e encoding) encodeEvent(typ string, object []byte) []byte {
	if e == encodingJSON {
		return append(jsonOf(struct {
			Type   string          `json:"type"`
			Object json.RawMessage `json:"object"`
		}{typ, object}), '\n')
	}
	w := metav1.WatchEvent{Type: typ, Object: runtime.RawExtension{Raw: object}}
	b := make([]byte, 4+w.Size())
	binary.BigEndian.PutUint32(b, uint32(w.Size()))
	_, _ = w.MarshalTo(b[4:]) // there is room
	return b
}

// objectEvent returns the event that tells of an object, or why it cannot.
func (e encoding) objectEvent(typ string, s *cachedObject) []byte {
	data, err := s.encoded[e]()
	if err != nil {
		return e.errorEvent(err)
	}
	return e.encodeEvent(typ, data)
}

func (e encoding) errorEvent(err error) []byte {
	st := statusOf(err)
	st.TypeMeta = metav1.TypeMeta{Kind: "Status", APIVersion: "v1"}
	data, err := e.encodeObject(&st)
	if err != nil {
		panic(err) // never: every scheme has Status
	}
	return e.encodeEvent("ERROR", data)
}
