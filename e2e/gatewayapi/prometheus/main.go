// Command prometheus is the lab's substitute for Prometheus. It uses the real
// service discovery, scraper, database and query engine, and serves only the
// parts of the HTTP API that Istio's tests use.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"time"

	client "github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/discovery"
	// The only discovery that Istio configures.
	_ "github.com/prometheus/prometheus/discovery/kubernetes"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/scrape"
	"github.com/prometheus/prometheus/tsdb"
)

func main() {
	file := flag.String("config.file", "prometheus.yml", "configuration file")
	data := flag.String("storage.tsdb.path", "data", "database directory")
	listen := flag.String("web.listen-address", ":9090", "address to listen on")
	for _, name := range []string{"storage.tsdb.retention.time", "web.console.libraries", "web.console.templates"} {
		flag.String(name, "", "not used")
	}
	flag.Bool("web.enable-lifecycle", false, "not used")
	flag.Parse()
	if err := runPrometheus(*file, *data, *listen); err != nil {
		fmt.Fprintln(os.Stderr, "prometheus:", err)
		os.Exit(1)
	}
}

func runPrometheus(file, data, listen string) error {
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	settings, err := config.LoadFile(file, false, log)
	if err != nil {
		return err
	}
	db, err := tsdb.Open(data, log, nil, tsdb.DefaultOptions(), nil)
	if err != nil {
		return err
	}
	registry := client.NewRegistry()
	metrics, err := discovery.CreateAndRegisterSDMetrics(registry)
	if err != nil {
		return err
	}
	discoverer := discovery.NewManager(context.Background(), log, registry, metrics)
	scraper, err := scrape.NewManager(nil, log, nil, db, nil, registry)
	if err != nil {
		return err
	}
	discoveryConfigs := map[string]discovery.Configs{}
	for _, job := range settings.ScrapeConfigs {
		discoveryConfigs[job.JobName] = job.ServiceDiscoveryConfigs
	}
	if err := errors.Join(scraper.ApplyConfig(settings), discoverer.ApplyConfig(discoveryConfigs)); err != nil {
		return err
	}
	ended := make(chan error, 3)
	go func() { ended <- discoverer.Run() }()
	go func() { ended <- scraper.Run(discoverer.SyncCh()) }()
	// Test clients need no timeouts.
	go func() { ended <- http.ListenAndServe(listen, newAPIHandler(db)) }()
	return <-ended
}

// newAPIHandler returns a handler for the health and query endpoints of the
// Prometheus HTTP API.
func newAPIHandler(db *tsdb.DB) http.Handler {
	engine := promql.NewEngine(promql.EngineOpts{
		MaxSamples:    50e6,
		Timeout:       time.Minute,
		LookbackDelta: 5 * time.Minute,
	})
	mux := http.NewServeMux()
	for _, path := range []string{"/-/ready", "/-/healthy", "/-/reload"} {
		mux.HandleFunc(path, func(http.ResponseWriter, *http.Request) {})
	}
	mux.HandleFunc("/api/v1/query", func(w http.ResponseWriter, r *http.Request) {
		response, err := runInstantQuery(r.Context(), engine, db, r.FormValue("query"))
		if err != nil {
			response = map[string]any{"status": "error", "errorType": "execution", "error": err.Error()}
			w.WriteHeader(http.StatusUnprocessableEntity)
		}
		_ = json.NewEncoder(w).Encode(response) // the client may have disconnected
	})
	return mux
}

// runInstantQuery evaluates the PromQL expression text at the current time and
// returns the API response.
func runInstantQuery(ctx context.Context, engine *promql.Engine, db *tsdb.DB, text string) (response any, err error) {
	q, err := engine.NewInstantQuery(ctx, db, nil, text, time.Now())
	if err != nil {
		return nil, err
	}
	defer q.Close()
	result := q.Exec(ctx)
	if result.Err != nil {
		return nil, result.Err
	}
	data, err := json.Marshal(result.Value) // Close releases the result's memory
	return map[string]any{
		"status": "success", "data": map[string]any{"resultType": result.Value.Type(), "result": json.RawMessage(data)},
	}, err
}
