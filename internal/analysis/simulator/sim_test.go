package simulator

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall"
)

var (
	budget = flag.Duration("sim.for", 2*time.Second, "how long TestNothingThatMustNeverBe explores")
	from   = flag.Uint64("sim.seed", 0, "the first seed that it explores")
	update = flag.Bool("sim.update", false, "look for stories in which each broken rule is seen")
	gap    = flag.Duration("sim.gap", 0, "the longest time between two scenes; 0: of each second story brief, else that of a harsh day")
	seeds  = flag.Int("sim.awake", 3, "how many stories are also told without skipping time")
	quiet  = flag.Duration("sim.quiet", 6*time.Minute, "the longest time between two scenes in them")
	one    = flag.Bool("sim.tell", false, "tell that seed's story, and no other")
)

const long = 12 // scenes in a story: ten minutes

func TestAQuietWorldHasAWriterAndAStandby(t *testing.T) {
	w := New(Config{Specs: []forestall.GroupSpec{variant(0)}})
	if err := w.Run(30 * time.Second); err != nil {
		t.Fatal(err)
	}
	if why := w.unsettled(); why != "" || w.Stats.Writes < 45 {
		t.Fatalf("%s; %d writes", why, w.Stats.Writes)
	}
}

func TestTheSameSeedTellsTheSameStory(t *testing.T) {
	told := func() string {
		var b strings.Builder
		_, err := Draw(37, long, brief).Tell("", func(s string) { fmt.Fprintln(&b, s) })
		return fmt.Sprintln(b.String(), err)
	}
	first, second := strings.Split(told(), "\n"), strings.Split(told(), "\n")
	for i := range first {
		if i >= len(second) || first[i] != second[i] {
			t.Fatalf("line %d of %d differs:\n%s\n%s", i, len(first), first[i], second[min(i, len(second)-1)])
		}
	}
}

func TestSkippedTimeChangesNothing(t *testing.T) {
	for seed := range uint64(*seeds) {
		s := Draw(*from+seed, 5, *quiet)
		told := func() (lines []string, stats Stats) {
			stats, err := s.Tell("", func(l string) { lines = append(lines, l) })
			return append(lines, fmt.Sprint(err)), stats
		}
		skipping, stats := told()
		if stats.Skipped < stats.Lasted/4 {
			t.Errorf("seed %d: of %s only %s are skipped", seed, stats.Lasted, stats.Skipped)
		}
		s.awake = true
		lived, _ := told()
		for i := range lived {
			if i >= len(skipping) || lived[i] != skipping[i] {
				t.Errorf("seed %d, line %d of %d differs:\n%s\n%s", seed, i, len(lived), strings.Join(lived[max(0, i-5):i+1], "\n"), skipping[min(i, len(skipping)-1)])
				break
			}
		}
	}
}

// TestNothingThatMustNeverBe explores stories until its time is over. One that goes
// wrong is made as short as may be, and printed as a file for testdata.
func TestNothingThatMustNeverBe(t *testing.T) {
	if *one {
		_, err := Draw(*from, long, pace(*from)).Tell("", func(s string) { fmt.Println(s) })
		t.Log(err)
		return
	}
	var (
		next  atomic.Uint64
		mu    sync.Mutex // guards sum
		sum   = newStats()
		wg    sync.WaitGroup
		until = time.Now().Add(*budget)
	)
	next.Store(*from)
	before := cores()
	for range 2 {
		wg.Go(func() {
			for time.Now().Before(until) && !t.Failed() {
				seed := next.Add(1) - 1
				s := Draw(seed, long, pace(seed))
				stats, err := s.Tell("", nil)
				mu.Lock()
				sum.Add(stats)
				mu.Unlock()
				if err != nil {
					t.Logf("seed %d: %v", s.Seed, err) // at once: to make it short takes a while
					short := s.Shrink("", 200)
					short.Why = err.Error()
					text, bad := json.MarshalIndent(short, "", "\t")
					t.Errorf("seed %d: %v\n%s %v", s.Seed, err, text, bad)
				}
			}
		})
	}
	wg.Wait()
	spent := cores() - before
	t.Logf("%d stories, %.0f group-hours a core-second, %s", next.Load()-*from, sum.Explored.Hours()/spent.Seconds(), sum)
}

// pace is the longest time between two scenes of a story.
func pace(seed uint64) time.Duration {
	switch {
	case *gap > 0:
		return *gap
	case seed/8%2 == 0:
		return brief
	case seed%8 == 5: // a fault concerns one group of four
		return 90 * time.Minute
	}
	return 160 * time.Minute
}

// cores is the time that this process has had of the machine's cores.
func cores() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // cannot fail for ourselves
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// read gives a story of testdata.
func read(t *testing.T, path string) (s Story) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// TestStories tells again what once went wrong.
func TestStories(t *testing.T) {
	files, err := filepath.Glob("testdata/*.json")
	if err != nil || len(files) == 0 {
		t.Fatalf("%d stories, %v", len(files), err)
	}
	for _, f := range files {
		t.Run(strings.TrimSuffix(filepath.Base(f), ".json"), func(t *testing.T) {
			t.Parallel()
			s := read(t, f)
			if err := replay(s); err != nil {
				t.Errorf("%v\nit was: %s", err, s.Why)
			}
		})
	}
}

// TestEveryBrokenRuleIsSeen breaks each rule in a story that needs it. With
// -sim.update it looks for such stories first.
func TestEveryBrokenRuleIsSeen(t *testing.T) {
	for _, rule := range Rules() {
		t.Run(string(rule), func(t *testing.T) {
			t.Parallel()
			path := filepath.Join("testdata", "rules", string(rule)+".json")
			if *update {
				find(t, rule, path)
			}
			s := read(t, path)
			// Any change to the planner shifts the timing, so try the same faults with
			// further seeds until the race occurs.
			for range 100 {
				if _, err := s.Tell(rule, nil); err != nil {
					if _, err := s.Tell("", nil); err != nil {
						t.Errorf("seed %d also fails with the rule intact: %v", s.Seed, err)
					}
					return
				}
				s.Seed++
			}
			t.Error("breaking the rule violated no invariant")
		})
	}
}

// find explores until a broken rule is seen, and keeps the shortest such story.
func find(t *testing.T, rule Rule, path string) {
	for seed := *from; ; seed++ {
		s := Draw(seed, long, brief)
		if _, err := s.Tell(rule, nil); err == nil {
			continue
		}
		s = s.Shrink(rule, 200)
		_, err := s.Tell(rule, nil)
		if _, by := s.Tell("", nil); by != nil {
			continue
		}
		s.Why = err.Error()
		text, err := json.MarshalIndent(s, "", "\t")
		if err == nil {
			err = os.WriteFile(path, append(text, '\n'), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
		return
	}
}
