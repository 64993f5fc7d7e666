package observe

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// testSteps is the number of one-minute steps in a history of [newHistory].
const testSteps = 20

// defaultLabels holds the labels of a healthy series of each kind. It shows web/front
// calling shop/cart through the waypoint shop/waypoint.
var defaultLabels = map[string]string{
	"scrape":   waypointPod + " component=proxy",
	"ztunnel":  ztunnelPod + " component=ztunnel",
	"down":     waypointPod + " idle", // up is 0
	"policies": waypointPod + " " + cartHost + " request_protocol=http policy_version=VERSION",
	"measured": waypointPod + " " + cartHost + " request_protocol=http policy_version=VERSION source_principal=web/front " +
		"result=allowed dry_run_result=allowed",
	"http":       atWaypoint + " response_code=200",
	"opened":     atWaypoint,
	"closed":     atWaypoint,
	"pod-opened": atPod,
	"pod-closed": atPod,
	"pod-open":   atPod,
}

const (
	waypointPod = "namespace=shop pod=waypoint-6f-a"
	ztunnelPod  = "namespace=istio-system pod=ztunnel-a"
	cartHost    = "destination_service=cart.shop.svc.cluster.local"
	toCart      = cartHost + " destination_service_namespace=shop destination_workload=cart " +
		"destination_workload_namespace=shop response_flags=- connection_security_policy=mutual_tls"
	atWaypoint = waypointPod + " reporter=waypoint source_principal=web/front " + toCart
	atPod      = ztunnelPod + " reporter=destination source_principal=shop/waypoint " + toCart
)

// newHistory returns a history with one series for each line. A line has a key of
// defaultLabels and labels that replace the defaults. "@3-5" limits the series to
// those steps, and "idle" keeps it from growing. version replaces VERSION.
func newHistory(t *testing.T, version string, lines ...string) *CallHistory {
	t.Helper()
	h := &CallHistory{
		firstStepEnd: time.Date(2026, 1, 5, 12, 0, 0, 0, time.UTC),
		stepDuration: time.Minute,
		stepCount:    testSteps,
		calls:        map[traffic.ClientDestinationPair]*call{},
		measured:     map[measuredKey]*measuredCall{},
		proxies:      map[string]*scrapedProxy{},
		clusters:     map[model.LabelName]map[string]bool{},
	}
	h.End = h.stepEnd(testSteps - 1)
	h.Namespaces = []string{"shop"}
	counter := func(metric string) func(*model.SampleStream) {
		return func(s *model.SampleStream) { h.addCall(metric, s) }
	}
	handlers := map[string]func(*model.SampleStream){
		"scrape": h.addScrapes, "ztunnel": h.addScrapes, "down": h.addFailedScrapes, "policies": h.addPolicyVersions,
		"measured": h.addMeasuredCall, "http": counter(requestsMetric), "opened": counter(tcpOpenedMetric),
		"closed": counter(tcpClosedMetric), "pod-opened": counter(tcpOpenedMetric), "pod-closed": counter(tcpClosedMetric),
		"pod-open": h.addOpenConnections,
	}
	for _, line := range lines {
		kind, rest, _ := strings.Cut(line, " ")
		s := &model.SampleStream{Metric: model.Metric{}}
		from, to, value := 0, testSteps-1, 1.0
		for word := range strings.FieldsSeq(strings.ReplaceAll(defaultLabels[kind]+" "+rest, "VERSION", version)) {
			name, text, isLabel := strings.Cut(word, "=")
			if namespace, account, ok := strings.Cut(text, "/"); ok && name == "source_principal" {
				text = "spiffe://cluster.local/ns/" + namespace + "/sa/" + account
			}
			if isLabel {
				s.Metric[model.LabelName(name)] = model.LabelValue(text)
			} else if word == "idle" {
				value = 0
			} else if _, err := fmt.Sscanf(word, "@%d-%d", &from, &to); err != nil {
				t.Fatalf("invalid word %q in %q", word, line)
			}
		}
		for i := from; i <= to; i++ {
			s.Values = append(s.Values,
				model.SamplePair{Timestamp: model.TimeFromUnix(h.stepEnd(i).Unix()), Value: model.SampleValue(value)})
		}
		handlers[kind](s)
	}
	return h
}

func TestCalls(t *testing.T) {
	const (
		front     = "web/sa/front cart.shop.svc.cluster.local"
		noBackend = " destination_workload=unknown"
		noService = " destination_service=unknown destination_service_namespace=unknown"
	)
	type list = []string
	for _, c := range []struct {
		name   string
		series list
		want   string
	}{
		{"requests", list{"http", "http response_code=503 @0-4"}, front + " http 25"},
		{"one old request", list{"http idle @3-19"}, front + " http 1 from 3"},
		{"denied", list{"http response_code=403"}, front + " http 20 denied"},
		{"partly denied", list{"http response_code=403", "http @0-0"}, front + " http 21"},
		{"the application's 403", list{"http response_code=403", "measured"}, front + " http 20 called"},
		{"the waypoint's 403", list{"http response_code=403", "measured result=denied"}, front + " http 20 denied called"},
		{"gRPC calls", list{"http grpc_response_status=0"}, front + " http 20"},
		{"denied gRPC calls", list{"http grpc_response_status=7" + noBackend}, front + " http 20 denied"},
		{"partly denied gRPC calls", list{"http grpc_response_status=7", "http grpc_response_status=5 @0-0"}, front + " http 21"},
		{"the application's PERMISSION_DENIED", list{"http grpc_response_status=7", "measured"}, front + " http 20 called"},
		{"the waypoint's PERMISSION_DENIED", list{"http grpc_response_status=7", "measured result=denied"}, front + " http 20 denied called"},
		{"denied gRPC calls without a destination", list{"http grpc_response_status=7" + noService + noBackend}, ""},
		{"open stream", list{"measured @5-5"}, front + " http 1 from 5 called"},
		{"denied, and only measured", list{"measured result=denied"}, front + " http 20 denied called"},
		{"overflow", list{"measured source_principal=other"}, ""},
		{"measured without a destination", list{"measured destination_service="}, ""},
		{"measured in another namespace", list{"measured destination_service=a.b.svc.cluster.local"}, ""},
		{"sessions", list{"opened", "closed"}, front + " tcp 20"},
		{"open session", list{"opened @0-0"}, front + " tcp 1"},
		{"session that reached no endpoint", list{"opened" + noBackend, "closed" + noBackend}, front + " tcp 20 denied"},
		{"session to an external host", list{"opened destination_service=a.example" + noBackend}, "web/sa/front a.example tcp 20"},
		{"session to an unknown pod", list{"opened" + noService + noBackend}, ""},
		{"redirect", list{"http response_code=301" + noService + noBackend + " destination_workload_namespace="}, "web/sa/front  http 20"},
		{"no route", list{"http response_code=404" + noService + noBackend}, ""},
		{"no response", list{"http response_code=0" + noService + noBackend}, ""},
		{"bad request without a destination", list{"http response_code=400" + noService + noBackend}, ""},
		{"failed session without a destination", list{"opened response_flags=UF destination_service= destination_workload="}, ""},
		{"session without a destination", list{"opened destination_service= destination_workload="}, "web/sa/front  tcp 20"},
		{"idle stream", list{"measured idle @5-19"}, front + " http 1 from 5 called"},
		{"measured host of a ServiceEntry", list{"measured destination_service=a.example"}, "web/sa/front a.example http 20 called"},
		{"measured with a port in the standard metrics", list{"http destination_port=80", "measured"}, front + ":80 http 20 called"},
		{"unknown namespace behind another waypoint", list{"http namespace=web destination_service_namespace=unknown"}, ""},
		{
			"unknown namespace behind a shared waypoint", list{"http namespace=web", "http namespace=web destination_service_namespace=unknown"},
			front + " http 20, " + front + " http 20",
		},
		{"the last step", list{"http @19-19"}, front + " http 1 from 19"},
		{"pod address", list{"http" + noService}, "web/sa/front cart http 20"},
		{"port", list{"http destination_port=80"}, front + ":80 http 20"},
		{"another namespace", list{"http destination_service_namespace=web"}, ""},
		{"denied by ztunnel", list{"pod-opened", "pod-closed response_flags=DENY"}, "shop/sa/waypoint cart.shop.svc.cluster.localcart tcp 20 denied"},
		{
			"one connection stays open", list{"pod-opened", "pod-closed response_flags=DENY", "pod-open"},
			"shop/sa/waypoint cart.shop.svc.cluster.localcart tcp 20",
		},
		{
			"client without an identity", list{"pod-opened source_principal=unknown source_workload=old source_workload_namespace=web"},
			"web/old cart.shop.svc.cluster.localcart tcp 20",
		},
		{"order", list{"http source_principal=web/z", "http"}, front + " http 20, web/sa/z cart.shop.svc.cluster.local http 20"},
	} {
		h := newHistory(t, "v", c.series...)
		var got []string
		for _, s := range h.Calls() {
			text := strings.TrimPrefix(s.ClientIdentity, "cluster.local/ns/") + s.SourceWorkload + " " + s.Service + s.Workload
			if s.Port != 0 {
				text += fmt.Sprint(":", s.Port)
			}
			text += fmt.Sprint(" ", s.Protocol, " ", s.Count)
			if step := h.stepAt(s.FirstSeen); step > 0 {
				text += fmt.Sprint(" from ", step)
			}
			if s.Denied {
				text += " denied"
			}
			if s.Called {
				text += " called"
			}
			got = append(got, text)
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%s: Calls = %q, want %q", c.name, got, c.want)
		}
	}
}

func TestReadCallHistory(t *testing.T) {
	now := time.Unix(600_030, 0)
	asked := map[int]bool{} // the steps of the scrape query, in minutes
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		query := r.FormValue("query")
		start := testutil.Must(strconv.Atoi(r.FormValue("start")))
		end := testutil.Must(strconv.Atoi(r.FormValue("end")))
		if !strings.Contains(query, `{cluster="a"`) {
			t.Errorf("the query lacks the selector: %s", query)
		}
		if end-start >= 50*60 {
			w.WriteHeader(http.StatusUnprocessableEntity)
			return
		}
		var values []string
		for at := start; at <= end; at += 60 {
			isScrape := strings.Contains(query, "istio_build")
			if isScrape {
				asked[at/60] = true
			}
			isCall := strings.Contains(query, requestsMetric+`{cluster="a", reporter="waypoint", destination_service_namespace=~"unknown||shop"}[1m]`)
			if (isScrape && at/60 != 9_950 && at/60 != 9_951) || (isCall && at/60 == 9_951) {
				values = append(values, fmt.Sprintf(`[%d,"3"]`, at))
			}
		}
		result := ""
		if len(values) > 0 {
			result = `{"metric":{"reporter":"waypoint","destination_service":"a","destination_service_namespace":"shop"},"values":[` +
				strings.Join(values, ",") + `]}`
		}
		fmt.Fprintf(w, `{"status":"success","isPartial":true,"data":{"resultType":"matrix","result":[%s]}}`, result)
	}))
	defer server.Close()
	p := &Prometheus{URL: testutil.Must(url.Parse(server.URL)), Client: server.Client()}
	var progress []int
	o := HistoryOptions{
		Namespaces:     []string{"shop"},
		Selector:       `cluster="a", `,
		Now:            now,
		LookbackPeriod: 99 * time.Minute,
		QueryStep:      time.Minute,
		OnProgress:     func(percent int) { progress = append(progress, percent) },
	}
	h, err := ReadCallHistory(t.Context(), p, o)
	testutil.NoError(t, err)
	steps := slices.Sorted(maps.Keys(asked))
	for what, c := range map[string][2]any{
		"steps":    {[]int{steps[0], steps[len(steps)-1], len(steps)}, []int{9_902, 10_001, 100}},
		"period":   {[]int64{h.Start.Unix(), h.End.Unix()}, []int64{9_901 * 60, now.Unix()}},
		"progress": {progress, []int{48, 96, 100}},
		"warnings": {h.Warnings, []string{"the server returned a partial response"}},
		"count":    {h.Calls()[0].Count, 3},
		"gaps":     {h.PeriodsWithoutMetrics, []traffic.TimeRange{{Start: time.Unix(9_949*60, 0).UTC(), End: time.Unix(9_950*60, 0).UTC()}}},
	} {
		if got, want := fmt.Sprint(c[0]), fmt.Sprint(c[1]); got != want {
			t.Errorf("%s = %s, want %s", what, got, want)
		}
	}
	o.LookbackPeriod = o.QueryStep
	if _, err := ReadCallHistory(t.Context(), p, o); err != nil {
		t.Errorf("a period of one step: %v", err)
	}
	for step, want := range map[time.Duration]string{
		0: "whole number", 1500 * time.Millisecond: "whole number", 100 * time.Hour: "shorter than one step",
		time.Second: "more than 36000 steps",
	} {
		_, err := ReadCallHistory(t.Context(), p, HistoryOptions{LookbackPeriod: 11 * time.Hour, QueryStep: step})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("step %v: got error %v, want %q", step, err, want)
		}
	}
}
