package guard

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
)

// maxResponseBytes is istiod's default limit for a JWKS or a discovery document.
const maxResponseBytes = 1 << 20

// A keyClient is an authn.Client that fetches keys over HTTP.
type keyClient struct {
	client *http.Client // if nil, http.DefaultClient is used
}

func (c keyClient) Get(ctx context.Context, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	request.Close = true // The next fetch is minutes away.
	response, err := cmp.Or(c.client, http.DefaultClient).Do(request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode < http.StatusOK || response.StatusCode >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("HTTP status %d", response.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes+1))
	if len(body) > maxResponseBytes {
		return nil, fmt.Errorf("the response is larger than %d MiB", maxResponseBytes>>20)
	}
	return body, err
}
