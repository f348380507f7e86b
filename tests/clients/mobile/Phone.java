// The app around the code of docs/use/mobile-apps.md, which test_mobile_apps.py puts in.
// Its arguments are the backend's URL and the last id. It reads onStart and onStop, and prints what it shows.
import com.google.gson.Gson;
import com.pusher.client.Pusher;
import com.pusher.client.PusherOptions;
import com.pusher.client.channel.ChannelEventListener;
import com.pusher.client.channel.PusherEvent;
import com.pusher.client.connection.ConnectionState;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

public class Phone {
    static class Message { String data; }
    static class Item { Message message; }
    static class Continuity { boolean truncated_by_retention; }
    static class Page { List<Item> items; boolean has_more; String last_id; Continuity continuity; }

    final ScheduledExecutorService worker = Executors.newSingleThreadScheduledExecutor();
    final String backend;
    final Pusher pusher;
    String lastId;

    Phone(String backend, String lastId) {
        this.backend = backend;
        this.lastId = lastId;
        // SUBSCRIBE
    }

    // CATCH UP

    Page fetchHistory(String cursor) throws IOException {
        try (var body = URI.create(backend + "/?cursor=" + cursor).toURL().openStream()) {
            return new Gson().fromJson(new InputStreamReader(body, StandardCharsets.UTF_8), Page.class);
        }
    }

    void show(String data) { System.out.println(data); }

    void showGap() { show("gap"); }

    /** Disconnects, and says so once no request is under way. */
    void onStop() throws InterruptedException {
        pusher.disconnect();
        while (pusher.getConnection().getState() != ConnectionState.DISCONNECTED) Thread.sleep(10);
        worker.execute(() -> show("stopped"));
    }

    public static void main(String[] arguments) throws InterruptedException {
        var phone = new Phone(arguments[0], arguments[1]);
        var input = new Scanner(System.in);
        while (input.hasNextLine()) {
            if (input.nextLine().equals("onStart")) phone.pusher.connect();
            else phone.onStop();
        }
        System.exit(0);
    }
}
