package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	apiServers         = 3
	objectsPerWorker   = 100
	compactionInterval = 1500 * time.Millisecond
	kubernetesTimeout  = 30 * time.Second
)

// A resource is a kind of object. kube-apiserver has a client and a watch for each.
type resource struct {
	name string
	size int
}

var resources = []resource{{"leases", 500}, {"events", 800}, {"pods", 4000}, {"minions", 8000}}

// controller is one worker: it updates and reads its own namespace.
type controller struct {
	server        int
	client        *clientv3.Client
	namespace     string
	value         []byte
	modRevisions  [objectsPerWorker]int64
	random        *rand.Rand
	writes, reads worker
	longest       time.Duration
}

// request sends one request: 60% guarded updates, 38% gets, 2% pages. Its latency counts from due.
func (w *controller) request(ctx context.Context, due time.Time, revision *atomic.Int64) {
	ctx, cancel := context.WithTimeout(ctx, kubernetesTimeout)
	defer cancel()
	sent := time.Now()
	defer func() { w.longest = max(w.longest, time.Since(sent)) }()
	object := w.random.Intn(objectsPerWorker)
	key := fmt.Sprintf("%sobject-%d", w.namespace, object)
	if percent := w.random.Intn(100); percent >= 60 {
		var options []clientv3.OpOption
		if percent >= 98 {
			key, options = w.namespace, []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithLimit(500)}
		}
		_, err := w.client.Get(ctx, key, options...)
		w.reads.observe(due, err)
		return
	}
	binary.BigEndian.PutUint64(w.value, uint64(due.UnixNano()))
	known := w.modRevisions[object]
	txn := w.client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", known))
	txn = txn.Then(clientv3.OpPut(key, string(w.value)))
	if known != 0 {
		txn = txn.Else(clientv3.OpGet(key))
	}
	response, err := txn.Commit()
	if err == nil && !response.Succeeded {
		err = fmt.Errorf("%s is not at revision %d", key, known)
	}
	if err == nil {
		w.modRevisions[object] = response.Header.Revision
		revision.Store(response.Header.Revision)
	}
	w.writes.observe(due, err)
}

// deliveries are the latencies of watch events, from when their write was due.
type deliveries struct {
	sync.Mutex
	samples []time.Duration
}

func (d *deliveries) follow(watch clientv3.WatchChan) {
	for response := range watch {
		d.Lock()
		for _, event := range response.Events {
			due := time.Unix(0, int64(binary.BigEndian.Uint64(event.Kv.Value)))
			d.samples = append(d.samples, time.Since(due))
		}
		d.Unlock()
	}
}

// await returns the samples once there are count of them, or after five seconds.
func (d *deliveries) await(count int) []time.Duration {
	for end := time.Now().Add(5 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		d.Lock()
		samples := d.samples
		d.Unlock()
		if len(samples) >= count || time.Now().After(end) {
			return samples
		}
	}
}

func compactPeriodically(ctx context.Context, client *clientv3.Client, revision *atomic.Int64) {
	previous := revision.Load()
	for range time.Tick(compactionInterval) {
		client.Compact(ctx, previous)
		previous = revision.Load()
	}
}

// runKubernetes loads a cluster as three API servers do.
func runKubernetes(ctx context.Context, args []string) (*report, error) {
	flags, c := newFlags("kubernetes", 0, 8)
	rate := flags.Float64("rate", 0, "requests a second, with Poisson arrivals; 0: a closed loop")
	flags.Parse(args)
	endpoints := strings.Split(c.endpoint, ",")
	var events deliveries
	var revision atomic.Int64
	var clients []*clientv3.Client
	for server := range apiServers {
		own, closeAll, err := connect(endpoints[server%len(endpoints)], len(resources))
		if err != nil {
			return nil, err
		}
		defer closeAll()
		for n, client := range own {
			watch := client.Watch(clientv3.WithRequireLeader(ctx), "/registry/"+resources[n].name+"/",
				clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
			// So a short load has a compaction too, which removes the history of the load before.
			revision.Store((<-watch).Header.Revision)
			go events.follow(watch)
		}
		clients = append(clients, own...)
	}
	go compactPeriodically(ctx, clients[0], &revision)
	began := time.Now()
	controllers := make([]controller, c.clients)
	var done sync.WaitGroup
	for n := range controllers {
		kind, w := resources[n%len(resources)], &controllers[n]
		w.server = n % len(clients) / len(resources)
		w.client, w.value = clients[n%len(clients)], []byte(randomValue(kind.size+19))
		w.namespace = fmt.Sprintf("/registry/%s/ns-%d-%d/", kind.name, began.UnixMilli()%100_000, n)
		w.random = rand.New(rand.NewSource(int64(n)))
		done.Add(1)
		go func() {
			defer done.Done()
			for due := began; ctx.Err() == nil; w.request(ctx, due, &revision) {
				if *rate == 0 {
					due = time.Now()
				} else {
					due = due.Add(time.Duration(w.random.ExpFloat64() * float64(c.clients) / *rate * 1e9))
				}
				if due.Sub(began) > c.limit() {
					return
				}
				time.Sleep(time.Until(due))
			}
		}()
	}
	done.Wait()
	return kubernetesReport(c, controllers, &events, time.Since(began)), nil
}

func kubernetesReport(c *common, controllers []controller, events *deliveries, took time.Duration) *report {
	var writers, readers []worker
	var longest time.Duration
	writersOf := make([][]worker, apiServers)
	for _, w := range controllers {
		writersOf[w.server] = append(writersOf[w.server], w.writes)
		writers, readers = append(writers, w.writes), append(readers, w.reads)
		longest = max(longest, w.longest)
	}
	r, writes := c.merge(append(writers, readers...), took), c.merge(writers, took)
	delivered := events.await(apiServers * writes.Requests)
	r.Extra = map[string]float64{
		"longest_ms":     milliseconds(longest),
		"events_missing": float64(max(0, apiServers*writes.Requests-len(delivered))),
	}
	latencies := map[string]*quantiles{
		"write": writes.LatencyMs, "read": c.merge(readers, took).LatencyMs, "event": quantilesOf(delivered),
	}
	// A closed loop takes few samples from a starved client, so the quantiles of all would hide it.
	for server, own := range writersOf {
		latencies[fmt.Sprintf("write_at_%d", server)] = c.merge(own, took).LatencyMs
	}
	for name, latency := range latencies {
		if latency != nil {
			r.Extra[name+"_p50_ms"], r.Extra[name+"_p99_ms"] = latency.P50, latency.P99
			r.Extra[name+"_mean_ms"] = latency.Mean
		}
	}
	return r
}
