package metrics

import (
	"compress/gzip"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/common/expfmt"
)

// AgentPrefix is what pilot-agent puts before the name of each of its metrics; go_* and process_* get it too.
const AgentPrefix = "istio_agent_"

// Registry is all metrics of the process. The fields may be used from any goroutine.
type Registry struct {
	// Mesh are Istio's standard metrics.
	Mesh *Mesh
	// Stats are the counters with Envoy's names.
	Stats *Stats
	// Decisions count what authorization policy decides.
	Decisions *Decisions
	// Routes count requests by route while somebody looks.
	Routes *Routes
	// Proxy takes collectors of the proxy's own metrics, under their own names. They show on 15090 and 15020.
	Proxy prometheus.Registerer
	// Agent takes collectors of the agent's metrics; the name that is registered gets the prefix istio_agent_. They show on
	// 15020 only.
	Agent prometheus.Registerer

	proxy, agent   *prometheus.Registry
	scrapeFailures *prometheus.CounterVec
	scrapeCount    prometheus.Counter
	log            *slog.Logger
}

// NewRegistry returns a registry that already has the agent's process and Go metrics. log may be nil.
func NewRegistry(o MeshOptions, log *slog.Logger) *Registry {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	if o.Logger == nil {
		o.Logger = log
	}
	r := &Registry{
		Mesh: NewMesh(o), Stats: NewStats(), Decisions: NewDecisions(time.Now), Routes: &Routes{},
		proxy: prometheus.NewRegistry(), agent: prometheus.NewRegistry(), log: log,
		scrapeFailures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "scrape_failures_total", Help: "Failed metrics scrapes, by source.",
		}, []string{"type"}),
		scrapeCount: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "scrapes_total", Help: "Scrapes of the merged metrics endpoint.",
		}),
	}
	r.Proxy, r.Agent = r.proxy, prometheus.WrapRegistererWithPrefix(AgentPrefix, r.agent)
	r.Agent.MustRegister(r.scrapeFailures, r.scrapeCount,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// WriteProxy writes what the proxy measures: Istio's metrics, Envoy's stats, and the collectors of Proxy.
func (r *Registry) WriteProxy(w io.Writer) error { return r.writeProxy(w, false) }

func (r *Registry) writeProxy(w io.Writer, exemplars bool) error {
	if err := r.Mesh.write(w, exemplars); err != nil {
		return err
	}
	if err := r.Stats.WritePrometheus(w); err != nil {
		return err
	}
	if err := r.Decisions.WritePrometheus(w); err != nil {
		return err
	}
	return writeGathered(w, r.proxy)
}

// WriteAgent writes what the agent measures, with the prefix.
func (r *Registry) WriteAgent(w io.Writer) error { return writeGathered(w, r.agent) }

func writeGathered(w io.Writer, g prometheus.Gatherer) error {
	families, err := g.Gather() // on an error what could be gathered is there: write that, then tell
	for _, f := range families {
		if _, werr := expfmt.MetricFamilyToText(w, f); werr != nil {
			return werr
		}
	}
	return err
}

// ProxyHandler answers /stats/prometheus on 15090.
func (r *Registry) ProxyHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		serveScrape(w, req, r.writeProxySection)
	})
}

// MergedHandler answers /stats/prometheus and /metrics on 15020: first the agent's metrics, then the proxy's. The status is
// 200 whatever fails; failures are counted in istio_agent_scrape_failures_total.
func (r *Registry) MergedHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.scrapeCount.Inc()
		serveScrape(w, req, func(out io.Writer, exemplars bool) {
			r.writeSection(out, "agent", r.WriteAgent)
			r.writeProxySection(out, exemplars)
		})
	})
}

func (r *Registry) writeProxySection(w io.Writer, exemplars bool) {
	r.writeSection(w, "envoy", func(w io.Writer) error { return r.writeProxy(w, exemplars) })
}

func (r *Registry) writeSection(w io.Writer, name string, f func(io.Writer) error) {
	if err := f(w); err != nil {
		r.scrapeFailures.WithLabelValues(name).Inc()
		r.log.Warn("metrics scrape failed", "type", name, "error", err)
	}
}

// gzips compress with little effort: a scrape of 2,000 label sets, 130 MB, takes a third of the time that the default does, and shrinks to a
// sixtieth all the same.
var gzipWriterPool = sync.Pool{New: func() any {
	z, _ := gzip.NewWriterLevel(io.Discard, 2) // fails only for a level that there is not
	return z
}}

// respond writes the text format, or with exemplars OpenMetrics if the scraper would rather have that; compressed if it accepts gzip.
func serveScrape(w http.ResponseWriter, req *http.Request, write func(w io.Writer, exemplars bool)) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	body := func(w io.Writer) { write(w, false) }
	if wantsOpenMetrics(req.Header) {
		w.Header().Set("Content-Type", openMetricsContentType)
		body = func(w io.Writer) {
			o := &openMetricsWriter{w: w, seenFamilies: map[string]bool{}}
			write(o, true)
			o.writeEOF()
		}
	}
	if !acceptsGzip(req.Header.Get("Accept-Encoding")) {
		body(w)
		return
	}
	w.Header().Set("Content-Encoding", "gzip")
	z := gzipWriterPool.Get().(*gzip.Writer)
	z.Reset(w)
	body(z)
	_ = z.Close() // fails only if the scraper has gone
	gzipWriterPool.Put(z)
}

func acceptsGzip(header string) bool {
	for part := range strings.SplitSeq(header, ",") {
		name, params, _ := strings.Cut(strings.TrimSpace(part), ";")
		if strings.TrimSpace(name) == "gzip" && strings.ReplaceAll(params, " ", "") != "q=0" {
			return true
		}
	}
	return false
}
