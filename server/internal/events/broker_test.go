package events

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall"
)

// happened is n events of one entry.
func happened(index uint64, n int) []forestall.Event {
	out := make([]forestall.Event, n)
	for i := range out {
		out[i] = forestall.Event{Index: index, Seq: i}
	}
	return out
}

// says writes events as "index.seq".
func says(events []forestall.Event) []string {
	var out []string
	for _, e := range events {
		out = append(out, fmt.Sprintf("%d.%d", e.Index, e.Seq))
	}
	return out
}

func TestAWatchGetsEveryEventOnceAndInOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := NewBroker()
		var all []forestall.Event
		index := rapid.Uint64Range(1, 5).Draw(t, "first")
		for range rapid.IntRange(0, 20).Draw(t, "entries") {
			events := happened(index, rapid.IntRange(1, 3).Draw(t, "events"))
			all = append(all, events...)
			b.Publish(index, events)
			index += rapid.Uint64Range(1, 3).Draw(t, "gap") // raft's own entries lie between
		}
		after := rapid.Uint64Range(0, index).Draw(t, "after")
		got, complete, _ := b.since(after)
		want := slices.DeleteFunc(slices.Clone(all), func(e forestall.Event) bool { return e.Index <= after })
		if complete && !slices.Equal(says(got), says(want)) {
			t.Fatalf("after %d: got %v, want %v", after, says(got), says(want))
		}
		if !complete && (len(all) == 0 || after >= all[0].Index-1) {
			t.Fatalf("after %d: said to be incomplete, but nothing since is missing of %v", after, says(all))
		}
	})
}

func TestHistoryIsDroppedByWholeEntriesAndSaidToBeGone(t *testing.T) {
	b := NewBroker()
	for index := uint64(1); index <= 2*keptEvents; index++ {
		b.Publish(index, happened(index, 3))
		if n := len(b.events); n > keptEvents*9/8 {
			t.Fatalf("%d events are kept", n)
		}
	}
	if _, complete, _ := b.since(b.floor - 1); complete {
		t.Error("history before the floor is said to be complete")
	}
	events, complete, _ := b.since(b.floor)
	if !complete || len(events) < keptEvents-3 {
		t.Fatalf("complete %t, %d events: at least %d are promised", complete, len(events), keptEvents)
	}
	if first := events[0]; first.Seq != 0 || first.Index != b.floor+1 {
		t.Errorf("the first event kept is %d.%d, the floor %d: an entry was cut", first.Index, first.Seq, b.floor)
	}
}

func TestAWatchFromARevisionThatNeverWasIsSentToReadAnew(t *testing.T) {
	for _, tt := range []struct {
		name   string
		after  uint64 // where 7 is the newest
		caught uint64 // published a second later
		want   []string
	}{
		{"of another history", 11, 8, []string{"resync 8", "9.0"}},
		{"of a server that was ahead", 10, 12, []string{"12.0", "13.0"}},
		{"that comes exactly", 11, 11, []string{"12.0"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := NewBroker()
				b.Publish(7, happened(7, 1))
				var got []string
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error)
				go func() {
					done <- b.Follow(ctx, tt.after, func(e forestall.Event) error {
						got = append(got, says([]forestall.Event{e})...)
						return nil
					}, func(to uint64) error {
						got = append(got, fmt.Sprintf("resync %d", to))
						return nil
					})
				}()
				time.Sleep(time.Second)
				b.Publish(tt.caught, happened(tt.caught, 1))
				time.Sleep(time.Minute)
				b.Publish(tt.caught+1, happened(tt.caught+1, 1))
				synctest.Wait()
				cancel()
				<-done
				if !slices.Equal(got, tt.want) {
					t.Errorf("got %v, want %v", got, tt.want)
				}
			})
		})
	}
}

func TestAServerThatHasAppliedNothingSendsWatchersElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := NewBroker().Follow(t.Context(), 71, nil, func(to uint64) error { return fmt.Errorf("resync %d", to) })
		if !errors.Is(err, forestall.ErrUnavailable) {
			t.Error(err)
		}
	})
}

func TestARestoredStateSendsWatchersToReadItAnew(t *testing.T) {
	for _, tt := range []struct {
		name  string
		begin func(*Broker)
		after uint64
	}{
		{"at the start", func(*Broker) {}, 49},
		{"of a server that had fallen behind", func(b *Broker) { b.Publish(7, happened(7, 2)) }, 7},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := NewBroker()
				tt.begin(b)
				got := make(chan string, 8)
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error)
				go func() {
					done <- b.Follow(ctx, tt.after, func(e forestall.Event) error {
						got <- fmt.Sprintf("%d.%d", e.Index, e.Seq)
						return nil
					}, func(to uint64) error {
						got <- fmt.Sprintf("resync %d", to)
						return nil
					})
				}()
				for _, step := range []struct {
					index  uint64
					events []forestall.Event
					want   string
				}{{50, nil, "resync 50"}, {51, happened(51, 1), "51.0"}} {
					synctest.Wait()
					b.Publish(step.index, step.events)
					synctest.Wait()
					select {
					case have := <-got:
						if have != step.want {
							t.Fatalf("got %s, want %s", have, step.want)
						}
					default:
						t.Fatalf("nothing came, want %s", step.want)
					}
				}
				cancel()
				if err := <-done; !errors.Is(err, context.Canceled) {
					t.Errorf("follow ended with %v", err)
				}
			})
		})
	}
}
