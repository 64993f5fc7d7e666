package admin

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// fetchReplicaJSON decodes every replica's JSON response for path, in the order
// of the pod names. If that fails, it writes an error response and returns
// false.
func fetchReplicaJSON[T any](d dashboard, w http.ResponseWriter, r *http.Request, path string) ([]T, bool) {
	bodies, err := d.replicas.GetFromAllPods(r.Context(), path)
	values := make([]T, len(bodies))
	for i, pod := range slices.Sorted(maps.Keys(bodies)) {
		if decodeErr := json.Unmarshal(bodies[pod], &values[i]); decodeErr != nil {
			err = fmt.Errorf("pod %s: %w", pod, decodeErr)
		}
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
	}
	return values, err == nil
}

// appendUnique appends to list the elements of additions that list does not
// already contain, and returns the result.
func appendUnique[T any](list, additions []T) []T {
	seen := map[string]bool{}
	for _, v := range list {
		seen[fmt.Sprint(v)] = true
	}
	for _, v := range additions {
		if !seen[fmt.Sprint(v)] {
			list = append(list, v)
		}
	}
	return list
}

// serveUnsupportedConfigReport serves /census, the report of unsupported
// configuration. The response combines the reports of all replicas.
func (d dashboard) serveUnsupportedConfigReport(w http.ResponseWriter, r *http.Request) {
	all, ok := fetchReplicaJSON[unsupportedConfigReport](d, w, r, "/census?format=json")
	if !ok {
		return
	}
	merged := &all[0]
	for _, c := range all[1:] {
		merged.UnsupportedFields = appendUnique(merged.UnsupportedFields, c.UnsupportedFields)
		merged.Notes = appendUnique(merged.Notes, c.Notes)
		merged.StaleResources = appendUnique(merged.StaleResources, c.StaleResources)
		merged.FailClosedResources = appendUnique(merged.FailClosedResources, c.FailClosedResources)
		merged.StartupSettings = appendUnique(merged.StartupSettings, c.StartupSettings)
	}
	merged.serve(w, r)
}

func (d dashboard) serveCerts(w http.ResponseWriter, r *http.Request) {
	type certificates struct {
		Certificates []json.RawMessage `json:"certificates"`
	}
	all, ok := fetchReplicaJSON[certificates](d, w, r, "/certs")
	if !ok {
		return
	}
	var merged certificates
	for _, c := range all {
		merged.Certificates = append(merged.Certificates, c.Certificates...)
	}
	writeJSONValue(w, merged)
}

func (d dashboard) serveServices(w http.ResponseWriter, r *http.Request) {
	all, ok := fetchReplicaJSON[[]*serviceStatus](d, w, r, "/services?host="+url.QueryEscape(r.URL.Query().Get("host")))
	if !ok {
		return
	}
	byHost := map[string]*serviceStatus{}
	for _, s := range slices.Concat(all...) {
		if merged := byHost[s.Host]; merged != nil {
			merged.merge(s)
		} else {
			byHost[s.Host] = s
		}
	}
	out := []*serviceStatus{}
	for _, host := range slices.Sorted(maps.Keys(byHost)) {
		out = append(out, byHost[host])
	}
	writeJSONValue(w, out)
}

// merge adds another replica's view of the service. All replicas share the same
// endpoints, so the request counts are added and the worst health is kept.
func (s *serviceStatus) merge(other *serviceStatus) {
	s.EndpointCount = max(s.EndpointCount, other.EndpointCount)
	s.HealthyEndpoints = min(s.HealthyEndpoints, other.HealthyEndpoints)
	s.Ports = appendUnique(s.Ports, other.Ports)
	s.HTTPPorts = appendUnique(s.HTTPPorts, other.HTTPPorts)
	s.ConfigErrors = appendUnique(s.ConfigErrors, other.ConfigErrors)
	s.Policies = appendUnique(s.Policies, other.Policies)
	s.Routes = appendUnique(s.Routes, other.Routes)
	s.Rules = appendUnique(s.Rules, other.Rules)
	s.Skipped = appendUnique(s.Skipped, other.Skipped)
	index := map[[2]string]int{}
	for i, e := range s.EndpointDetails {
		index[[2]string{e.Cluster, e.Address}] = i
	}
	for _, e := range other.EndpointDetails {
		i, known := index[[2]string{e.Cluster, e.Address}]
		if !known {
			s.EndpointDetails = append(s.EndpointDetails, e)
			continue
		}
		sum := &s.EndpointDetails[i]
		sum.ActiveRequests += e.ActiveRequests
		sum.TotalRequests += e.TotalRequests
		sum.FailedRequests += e.FailedRequests
		if e.Health != healthyHostFlagText {
			sum.Health = e.Health
		}
	}
}

// serveMetrics serves the metric samples of all replicas. It labels each sample
// with its replica instead of summing the samples, because the sum of most
// gauges has no meaning.
func (d dashboard) serveMetrics(w http.ResponseWriter, r *http.Request) {
	path := "/stats/prometheus"
	if filter := r.URL.Query().Get("filter"); filter != "" {
		path += "?filter=" + url.QueryEscape(filter)
	}
	bodies, err := d.replicas.GetFromAllPods(r.Context(), path)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	var lines []string
	for pod, body := range bodies {
		for line := range strings.Lines(string(body)) {
			end := strings.IndexAny(line, "{ ")
			if end <= 0 || line[0] == '#' {
				continue
			}
			rest := "}" + line[end:]
			if line[end] == '{' {
				rest = "," + line[end+1:]
			}
			lines = append(lines, fmt.Sprintf("%s{replica=%q%s", line[:end], pod, rest))
		}
	}
	slices.Sort(lines)
	writeResponse(w, http.StatusOK, contentTypeText, strings.Join(lines, ""))
}
