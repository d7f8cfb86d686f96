// Follows a binlog with go-mysql, and prints the inserted rows of each commit (see ../../followers.py).
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/go-mysql-org/go-mysql/mysql"
	"github.com/go-mysql-org/go-mysql/replication"
)

const retryPause = 200 * time.Millisecond

// A checkpoint is the place after the last commit. Its gtids are nil for a reader that uses positions.
type checkpoint struct {
	gtids    mysql.GTIDSet
	position mysql.Position
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (c *checkpoint) start(syncer *replication.BinlogSyncer) (*replication.BinlogStreamer, error) {
	if c.gtids != nil {
		return syncer.StartSyncGTID(c.gtids.Clone())
	}
	return syncer.StartSync(c.position)
}

// follow reads and advances the checkpoint until an error occurs.
func (c *checkpoint) follow(config replication.BinlogSyncerConfig) error {
	syncer := replication.NewBinlogSyncer(config)
	defer syncer.Close()
	streamer, err := c.start(syncer)
	if err != nil {
		return err
	}
	file := c.position.Name
	var uncommitted []map[string]any
	var mariadbGTID mysql.GTIDSet
	for {
		event, err := streamer.GetEvent(context.Background())
		if err != nil {
			return err
		}
		switch body := event.Event.(type) {
		case *replication.RotateEvent:
			file = string(body.NextLogName)
		case *replication.MariadbGTIDEvent:
			mariadbGTID = must(body.GTIDNext())
		case *replication.RowsEvent:
			if string(body.Table.Schema) != "shop" {
				continue
			}
			for _, row := range body.Rows {
				data := map[string]any{"id": row[0], "label": row[1], "written": row[2]}
				uncommitted = append(uncommitted, map[string]any{"table": string(body.Table.Table), "data": data})
			}
		case *replication.XIDEvent:
			for _, change := range uncommitted {
				fmt.Println(string(must(json.Marshal(change))))
			}
			uncommitted = nil
			c.gtids = body.GSet
			if c.gtids != nil && mariadbGTID != nil {
				// The library's set has a GTID for each server of a domain, which MariaDB refuses with error 1943.
				c.gtids = mariadbGTID
			}
			c.position = mysql.Position{Name: file, Pos: event.Header.LogPos}
		}
	}
}

func main() {
	settings := map[string]string{}
	for _, line := range strings.Split(string(must(os.ReadFile(os.Args[1]))), "\n") {
		name, value, _ := strings.Cut(line, "=")
		settings[name] = value
	}
	config := replication.BinlogSyncerConfig{
		ServerID:       uint32(must(strconv.Atoi(settings["server_id"]))),
		Flavor:         settings["flavor"],
		Host:           "127.0.0.1",
		Port:           uint16(must(strconv.Atoi(settings["port"]))),
		User:           settings["user"],
		Password:       settings["password"],
		VerifyChecksum: true,
		Logger:         slog.New(slog.NewTextHandler(io.Discard, nil)),
		// The library's own retry by GTID repeats the last transaction.
		DisableRetrySync: true,
	}
	var place checkpoint
	if gtids, found := settings["gtids"]; found {
		place.gtids = must(mysql.ParseGTIDSet(config.Flavor, gtids))
	} else {
		place.position = mysql.Position{Name: settings["file"], Pos: uint32(must(strconv.Atoi(settings["position"])))}
	}
	for {
		err := place.follow(config)
		var refusal *mysql.MyError
		if errors.As(err, &refusal) && refusal.Code == mysql.ER_MASTER_FATAL_ERROR_READING_BINLOG {
			log.Fatal(err)
		}
		fmt.Fprintln(os.Stderr, "resuming after", err)
		time.Sleep(retryPause)
	}
}
