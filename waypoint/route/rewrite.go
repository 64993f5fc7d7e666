package route

import (
	"cmp"
	"net/http"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// ApplyRequest makes a request's head what the upstream gets: header operations, then the host's rewrite, then the path's,
// which is Envoy's order; so a value such as %REQ(:PATH)% shows the path before the rewrite. choice is what [Forward.Choose]
// returned, or nil. Operators read rec, whose RequestHeaders should be h. Call it once for a request, not for each attempt.
func (r *Route) ApplyRequest(h *message.Head, choice *WeightedCluster, rec *telemetry.Record) {
	if choice != nil {
		choice.RequestHeaders.Apply(h, rec)
		if choice.HostRewrite != "" {
			// In Envoy this one leaves neither x-envoy-original-host nor x-forwarded-host.
			h.Authority = choice.HostRewrite
		}
	}
	for _, l := range r.mutationOrder() {
		l.RequestHeaders.Apply(h, rec)
	}
	if r.Forward != nil {
		r.Forward.rewriteHost(h, rec, r.VirtualHost.Config.AddOriginalHeaders)
		r.Forward.rewritePath(h, rec, r.VirtualHost.Config.AddOriginalHeaders)
	}
}

// ApplyResponse applies the header operations to a response's head, also to that of a redirect or a direct response. Operators
// read rec; %RESP(…)% and %RESPONSE_CODE% are those of h.
func (r *Route) ApplyResponse(h *message.Head, choice *WeightedCluster, rec *telemetry.Record) {
	if rec != nil {
		headers, code := rec.ResponseHeaders, rec.ResponseCode
		rec.ResponseHeaders, rec.ResponseCode = h, h.Status
		defer func() { rec.ResponseHeaders, rec.ResponseCode = headers, code }()
	}
	if choice != nil {
		choice.ResponseHeaders.Apply(h, rec)
	}
	for _, l := range r.mutationOrder() {
		l.ResponseHeaders.Apply(h, rec)
	}
}

// inOrder are the levels in the order in which they change a head: whoever comes last wins.
func (r *Route) mutationOrder() [3]*Scope {
	l := r.scopes()
	if r.VirtualHost.Config.MostSpecificHeaderMutationsWins {
		l[0], l[2] = l[2], l[0]
	}
	return l
}

func (f *Forward) rewriteHost(h *message.Head, rec *telemetry.Record, keepOriginal bool) {
	host := f.HostRewrite
	switch {
	case host != "":
	case f.HostRewriteHeader != "":
		host, _ = h.Get(f.HostRewriteHeader)
	case f.HostPathRegex != nil:
		host = f.HostPathRegex.replace(trimQuery(h.Path))
	case f.HostFormat != nil:
		host, _ = f.HostFormat.Value(rec)
	}
	if host == "" || !isSafeHeaderValue(host) {
		return
	}
	if f.AppendXFH && h.Authority != "" {
		appendForwardedHost(&h.Fields, h.Authority)
	}
	if keepOriginal {
		h.Fields.Set(header.XEnvoyOriginalHost, h.Authority)
	}
	h.Authority = host
}

// appendForwardedHost adds a host to x-forwarded-host, unless it is the last one there already.
func appendForwardedHost(f *header.Fields, host string) {
	list := f.Value(header.XForwardedHost)
	if list == "" {
		f.Set(header.XForwardedHost, host)
		return
	}
	if last := list[strings.LastIndexByte(list, ',')+1:]; strings.TrimSpace(last) != host {
		f.Set(header.XForwardedHost, list+","+host)
	}
}

func (f *Forward) rewritePath(h *message.Head, rec *telemetry.Record, keepOriginal bool) {
	path, ok := "", false
	if f.PathFormat != nil {
		path, ok = applyPathFormat(h.Path, f.PathFormat, rec)
	} else {
		path, ok = applyPathRewrite(h.Path, f.PrefixRewrite, f.match, f.RegexRewrite)
	}
	if !ok {
		return
	}
	if keepOriginal {
		h.Fields.Set(header.XEnvoyOriginalPath, h.Path)
	}
	h.Path = path
}

// rewritten is path after a prefix_rewrite or a regex_rewrite; false: there is none.
func applyPathRewrite(path, prefix string, match *Match, re *RegexRewrite) (string, bool) {
	if path == "" || prefix == "" && re == nil {
		return "", false
	}
	if re != nil {
		whole := len(trimQuery(path))
		return ensureLeadingSlash(re.replace(path[:whole]) + path[whole:]), true
	}
	matched, ok := match.matchedPrefixLen(path)
	if !ok {
		return "", false
	}
	return ensureLeadingSlash(prefix + path[matched:]), true
}

// replaceAll puts the format's text in the place of the path before the query.
func applyPathFormat(path string, f *format.Format, rec *telemetry.Record) (string, bool) {
	v, _ := f.Value(rec)
	if path == "" || v == "" || !isSafeHeaderValue(v) || strings.Contains(v, " ") {
		return "", false
	}
	return ensureLeadingSlash(v + path[len(trimQuery(path)):]), true
}

// rooted gives a path that does not begin with "/" one, since backends read "GET foo" in different ways; Envoy sends it as it
// is.
func ensureLeadingSlash(path string) string {
	if strings.HasPrefix(path, "/") {
		return path
	}
	return "/" + path
}

func (r *RegexRewrite) replace(s string) string { return r.Pattern.ReplaceAllString(s, r.Substitution) }

// Location is the absolute URL that the client is sent to. What the action does not name is the request's. As in Envoy a port
// in the request's Host goes when the action names another, and a default port goes when the scheme changes from the one that
// it belongs to; the query stays unless strip_query says otherwise or path_redirect brings its own.
func (r *Redirect) Location(h *message.Head) string {
	oldScheme := cmp.Or(h.Scheme, "http")
	scheme := cmp.Or(r.Scheme, oldScheme)
	if r.HTTPS {
		scheme = "https"
	}
	host := cmp.Or(r.Host, r.locationHost(h.Authority, oldScheme, scheme))
	if r.Port != 0 {
		host += ":" + strconv.FormatUint(uint64(r.Port), 10)
	}
	return scheme + "://" + host + r.locationPath(h.Path)
}

func (r *Redirect) locationHost(host, oldScheme, scheme string) string {
	i := portStart(host)
	if i < 0 {
		return host
	}
	port := host[i:]
	if r.Port != 0 ||
		oldScheme != scheme && (oldScheme == "https" && port == ":443" || oldScheme == "http" && port == ":80") {
		return host[:i]
	}
	return host
}

func (r *Redirect) locationPath(path string) string {
	ownQuery := false
	if r.Path != "" {
		ownQuery = strings.Contains(r.Path, "?")
		_, query, ok := strings.Cut(path, "?")
		path = r.Path
		if ok && !ownQuery {
			path += "?" + query
		}
	} else if p, ok := applyPathRewrite(path, r.PrefixRewrite, r.match, r.RegexRewrite); ok {
		path = p
	}
	path = ensureLeadingSlash(path)
	if r.StripQuery && !ownQuery {
		path, _, _ = strings.Cut(path, "?")
	}
	return path
}

// Location is what an answer with 201 or 3xx says unless the route sets another: the URL of the request itself, as in Envoy. "": no other
// answer has one.
func (d *DirectResponse) Location(h *message.Head) string {
	if h.Path == "" || d.Status != http.StatusCreated && d.Status/100 != 3 {
		return ""
	}
	return (&Redirect{}).Location(h)
}
