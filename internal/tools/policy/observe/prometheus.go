package observe

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
)

// Prometheus is a client of the Prometheus HTTP API.
//
// It does not use client_golang's API client, which drops the isPartial field
// of compatible servers and cannot limit the size of a response.
type Prometheus struct {
	// URL is the server's base URL, without /api/v1.
	URL *url.URL
	// Token is sent as a bearer token unless it is empty.
	Token string
	// Header holds further request headers, such as a tenant's ID.
	Header http.Header
	Client *http.Client
}

// maxResponseBytes limits a Prometheus response to 256 MiB. A range with a
// larger response is queried in parts.
const maxResponseBytes = 256 << 20

// errQueryTooLarge marks a query failure that a shorter time range may avoid.
var errQueryTooLarge = errors.New("the query exceeded a limit")

// A busy server gets six attempts over about 15 s, which outlasts the restart of
// a query frontend. Retry-After can extend each wait to a minute.
const (
	maxAttempts   = 6
	firstDelay    = 500 * time.Millisecond
	maxRetryAfter = time.Minute
)

// queryRange evaluates query at every step from start to end, inclusive. It
// also returns the server's warnings, which mean that the result may be
// incomplete. It retries if the server is busy or failing.
func (p *Prometheus) queryRange(
	ctx context.Context, query string, start, end time.Time, step time.Duration,
) (model.Matrix, []string, error) {
	form := url.Values{
		"query": {query},
		"start": {strconv.FormatInt(start.Unix(), 10)},
		"end":   {strconv.FormatInt(end.Unix(), 10)},
		"step":  {strconv.Itoa(int(step.Seconds()))},
	}
	for attempt := 1; ; attempt++ {
		status, header, body, err := p.post(ctx, form)
		if err != nil {
			return nil, nil, err
		}
		result, warnings, err := parseResponse(status, body)
		temporary := status == http.StatusTooManyRequests || status >= http.StatusInternalServerError
		if !temporary || errors.Is(err, errQueryTooLarge) || attempt == maxAttempts {
			return result, warnings, err
		}
		seconds, _ := strconv.ParseUint(header.Get("Retry-After"), 10, 16) // 0 if absent
		select {
		case <-time.After(max(firstDelay<<(attempt-1), min(time.Duration(seconds)*time.Second, maxRetryAfter))):
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
}

func (p *Prometheus) post(ctx context.Context, form url.Values) (status int, _ http.Header, body []byte, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, p.URL.JoinPath("api/v1/query_range").String(),
		strings.NewReader(form.Encode()))
	if err != nil {
		return 0, nil, nil, err
	}
	maps.Copy(req.Header, p.Header)
	req.Host = cmp.Or(p.Header.Get("Host"), req.Host)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if p.Token != "" {
		req.Header.Set("Authorization", "Bearer "+p.Token)
	}
	resp, err := p.Client.Do(req)
	if err != nil {
		return 0, nil, nil, err
	}
	defer func() { _ = resp.Body.Close() }() // the body was only read
	body, err = io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes+1))
	if err != nil {
		return 0, nil, nil, fmt.Errorf("read the response from Prometheus: %w", err)
	}
	if len(body) > maxResponseBytes {
		return 0, nil, nil, fmt.Errorf("%w: the response is larger than %d MiB", errQueryTooLarge, maxResponseBytes>>20)
	}
	return resp.StatusCode, resp.Header, body, nil
}

func parseResponse(status int, body []byte) (model.Matrix, []string, error) {
	var r struct {
		Status, ErrorType, Error string
		Warnings                 []string // unlike "infos", may mean missing data
		IsPartial                bool     // set by VictoriaMetrics
		Data                     struct {
			ResultType string
			Result     model.Matrix
		}
	}
	err := json.Unmarshal(body, &r)
	switch {
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return nil, nil, fmt.Errorf("the Prometheus server responded with status %d: %.200q; check --bearer-token-file, or pass a tenant's ID with --header",
			status, bytes.TrimSpace(body))
	// VictoriaMetrics has no error types, and reports its limits with status 422.
	case r.ErrorType == "execution" || r.ErrorType == "timeout" ||
		status == http.StatusGatewayTimeout || status == http.StatusUnprocessableEntity:
		return nil, nil, fmt.Errorf("%w: status %d: %q", errQueryTooLarge, status, r.Error)
	case r.Status == "error" || status == http.StatusTooManyRequests || status >= http.StatusInternalServerError:
		return nil, nil, fmt.Errorf("the Prometheus server responded with status %d: %.500q", status,
			cmp.Or(r.Error, string(bytes.TrimSpace(body))))
	case err != nil || status != http.StatusOK || r.Status != "success" || r.Data.ResultType != "matrix":
		return nil, nil, fmt.Errorf(
			"the response is not from the Prometheus API (status %d, body %.80q); check the URL", status, body)
	case r.IsPartial:
		r.Warnings = append(r.Warnings, "the server returned a partial response")
	}
	return r.Data.Result, r.Warnings, nil
}
