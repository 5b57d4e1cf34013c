package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// Layout of the traffic demo's SVG: three stacked charts with a common time axis.
const (
	left, right   = 60, 900 // horizontal bounds of the charts
	high, gap     = 150, 50 // height of a chart, and space between charts
	top           = 50
	adaptiveColor = "#1b6ca8"
	fixedColor    = "#c0392b"
	faultColor    = "#f6e7c1"
)

var colors = [instances]string{"#1b6ca8", "#c0392b", "#e08e0b", "#7d3c98", "#2e8b57"}

// chart is one chart in the SVG. most is the value at its upper edge.
type chart struct {
	*bytes.Buffer
	top   int
	most  float64
	lasts time.Duration
}

type point struct {
	at    time.Duration
	value float64
}

func (c chart) line(ink, dash string, all []point) {
	fmt.Fprintf(c, `<polyline fill="none" stroke="%s" stroke-width="1.8" stroke-dasharray="%s" points="`, ink, dash)
	for _, p := range all {
		fmt.Fprintf(c, "%.1f,%.1f ", c.x(p.at), float64(c.top+high)-high*min(p.value/c.most, 1))
	}
	fmt.Fprintln(c, `"/>`)
}

func (c chart) x(at time.Duration) float64 {
	return left + (right-left)*at.Seconds()/c.lasts.Seconds()
}

func (c chart) text(x float64, y int, ink, format string, args ...any) {
	fmt.Fprintf(c, `<text x="%.0f" y="%d" fill="%s">%s</text>`+"\n", x, y, ink, fmt.Sprintf(format, args...))
}

// frame draws the empty nth chart from the top, with its scale.
func frame(b *bytes.Buffer, n int, lasts time.Duration, title string, most float64, unit string) chart {
	c := chart{b, top + n*(high+gap), most, lasts}
	fmt.Fprintf(c, `<rect x="%d" y="%d" width="%d" height="%d" fill="none" stroke="#999"/>`+"\n", left, c.top, right-left, high)
	c.text(left, c.top-8, "#222", "%s", title)
	c.text(8, c.top+10, "#666", "%g %s", most, unit)
	c.text(8, c.top+high, "#666", "0")
	return c
}

// chart draws an empty chart and shades the period of each fault.
func (s *trafficDemo) chart(b *bytes.Buffer, n int, title string, most float64, unit string) chart {
	c := frame(b, n, s.lasts(), title, most, unit)
	for i, fault := range grayFaults {
		from, until := s.faultPeriod(i)
		fmt.Fprintf(c, `<rect x="%.1f" y="%d" width="%.1f" height="%d" fill="%s"/>`+"\n", c.x(from), c.top, c.x(until)-c.x(from), high, faultColor)
		if n == 0 {
			c.text(c.x(from)+30, c.top+high/2, colors[i+1], "%s", fault)
		}
	}
	return c
}

// sheet starts an SVG with room for the given number of charts.
func sheet(charts int) *bytes.Buffer {
	b := &bytes.Buffer{}
	fmt.Fprintf(b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="12">`+"\n", right+20, top+charts*(high+gap))
	fmt.Fprintln(b, `<rect width="100%" height="100%" fill="white"/>`)
	return b
}

func draw(file string, picture []byte) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(file, picture, 0o644); err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "chart written to %s\n", file)
	return nil
}

func (s *trafficDemo) svg() []byte {
	b := sheet(3)
	c := s.chart(b, 0, "Effective weight of each of five instances", 100, "%")
	for i, m := range s.groups[0].members {
		var all []point
		for _, w := range s.groups[0].weights {
			all = append(all, point{w.at, w.parts[i]})
		}
		c.line(colors[i], "", all)
		c.text(float64(left+350+110*i), c.top-8, colors[i], "%s", m.GetId())
	}
	late := s.chart(b, 1, "Client latency, p95 per second", 250, "ms")
	bad := s.chart(b, 2, fmt.Sprintf("Requests per second that failed or took over %s", slow), 50, "%")
	for i, g := range s.groups {
		var waits, fails []point
		for at := time.Duration(0); at < s.lasts(); at += time.Second {
			p95, affected := g.between(at, at+time.Second)
			waits, fails = append(waits, point{at, milliseconds(p95)}), append(fails, point{at, affected})
		}
		ink, dash := adaptiveColor, ""
		if i > 0 {
			ink, dash = fixedColor, "4 3"
		}
		for _, c := range []chart{late, bad} {
			c.text(float64(left+350+150*i), c.top-8, ink, "weights %s", g.id)
		}
		late.line(ink, dash, waits)
		bad.line(ink, dash, fails)
	}
	return bad.end(s.each)
}

// end draws the time axis below c, which is the last chart, and returns the finished SVG.
func (c chart) end(each time.Duration) []byte {
	for at := time.Duration(0); at <= c.lasts; at += each {
		c.text(c.x(at)-8, c.top+high+16, "#666", "%.0f s", at.Seconds())
	}
	fmt.Fprintln(c, "</svg>")
	return c.Bytes()
}
