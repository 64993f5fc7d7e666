package replicas

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// AdminPort is the port of a waypoint's admin endpoints.
const AdminPort = 15000

// requestTimeout limits a request to the admin port, so that one unresponsive
// replica delays the statistics of the other replicas only briefly.
const requestTimeout = 5 * time.Second

// A StatusError is a response from the admin port with a status other than 200.
type StatusError struct {
	Code int
	Body string
}

func (e *StatusError) Error() string {
	line, _, _ := strings.Cut(strings.TrimSpace(e.Body), "\n")
	return fmt.Sprintf("the waypoint returned %d %s: %s", e.Code, http.StatusText(e.Code), line)
}

// IsNotFound reports whether err is a 404 response. Envoy responds with 404 to
// the admin endpoints that only gowaypoint has.
func IsNotFound(err error) bool {
	var status *StatusError
	return errors.As(err, &status) && status.Code == http.StatusNotFound
}

func openURL(ctx context.Context, url string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(io.LimitReader(resp.Body, 4096)) // the status is enough if this fails
		_ = resp.Body.Close()
		return nil, &StatusError{resp.StatusCode, string(body)}
	}
	return resp.Body, nil
}

// Fetch sends a GET request to the admin endpoint at url and returns the
// response body. A status other than 200 yields a [StatusError].
func Fetch(ctx context.Context, url string) ([]byte, error) {
	return FetchWithin(ctx, url, requestTimeout)
}

// FetchWithin is like [Fetch], but may take up to timeout.
func FetchWithin(ctx context.Context, url string, timeout time.Duration) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	body, err := openURL(ctx, url)
	if err != nil {
		return nil, err
	}
	defer func() { _ = body.Close() }()
	return io.ReadAll(body)
}

// ReadTap calls emit for each line of the /tap stream at url, including the
// empty first line and the heartbeats. It returns when the stream ends or emit
// fails, and always returns a non-nil error.
func ReadTap(ctx context.Context, url string, emit func(*admin.TapStreamMessage) error) error {
	body, err := openURL(ctx, url)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	lines := bufio.NewScanner(body)
	// A line has several fields of up to 512 bytes.
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		var line admin.TapStreamMessage
		if json.Unmarshal(lines.Bytes(), &line) != nil {
			base, _, _ := strings.Cut(url, "/tap")
			return fmt.Errorf("%s is not the admin port of a waypoint, or its response was cut off", base)
		}
		if err := emit(&line); err != nil {
			return err
		}
	}
	return cmp.Or(lines.Err(), errors.New("the waypoint closed the connection"))
}
