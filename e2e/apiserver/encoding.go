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

// encoding is the wire format of watch events.
type encoding int

const (
	encodingJSON encoding = iota
	// encodingProtobuf is used for built-in kinds if the client accepts it. Custom resources have only JSON.
	encodingProtobuf
	numEncodings
)

const protobufType = "application/vnd.kubernetes.protobuf"

// encodingOf chooses the wire format for the watch request r. example is any object of the watched kind. The format is
// protobuf if the client accepts protobuf and the kind supports it, and otherwise JSON.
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

// encodeObject serialises o for embedding in a watch event.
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

// encodeEvent wraps a serialised object in a watch event of type typ. The result is a line of JSON, or a protobuf
// message with a four-byte length prefix.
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
	_, _ = w.MarshalTo(b[4:]) // b is large enough
	return b
}

// objectEvent returns a watch event of type typ for the object s, or an ERROR event if s cannot be serialised.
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
