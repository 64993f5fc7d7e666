package route

import (
	"net/url"
	"strings"
)

// maxRedirects is the number of redirects after which Go's HTTP client gives
// up.
const maxRedirects = 10

// RedirectsForever reports whether the routes of c would send the request r
// into a redirect loop. It only follows redirects that keep the scheme and the
// authority, because others may not return to these routes. It does not modify
// r.
func (c *Config) RedirectsForever(r *Request) bool {
	head := *r.Head
	next := *r
	next.Head = &head
	for range maxRedirects {
		rule := c.Match(&next)
		if rule == nil || rule.Redirect == nil {
			return false
		}
		to, err := url.Parse(rule.Redirect.Location(&head))
		if err != nil || (head.Scheme != "" && to.Scheme != head.Scheme) ||
			!strings.EqualFold(strings.TrimSuffix(to.Host, ":80"), strings.TrimSuffix(head.Authority, ":80")) {
			return false
		}
		head.Path = to.RequestURI()
	}
	return true
}
