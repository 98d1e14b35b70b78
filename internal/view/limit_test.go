package view_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"towtank/internal/view"
)

// endlessReader is a request body that never ends.
type endlessReader struct{}

func (endlessReader) Read(p []byte) (int, error) { return len(p), nil }

func TestRequestOf70MB(t *testing.T) {
	handler, err := view.Handler(nil)
	if err != nil {
		t.Fatal(err)
	}
	const size, unknown = 70_000_000, -1
	for _, announced := range []int64{size, unknown} {
		content := io.LimitReader(endlessReader{}, size)
		request := httptest.NewRequest(http.MethodPost, "http://localhost:80/tank", content)
		request.ContentLength = announced
		answer := httptest.NewRecorder()
		handler.ServeHTTP(answer, request)
		if answer.Code != http.StatusRequestEntityTooLarge ||
			!strings.Contains(answer.Body.String(), "allowed: 64 MiB") {
			t.Errorf("length %d: found %d, %.200s", announced, answer.Code, answer.Body)
		}
	}
}
