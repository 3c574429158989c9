//! Runs the command queue under many thread schedules.

#[path = "command_queue.rs"]
#[allow(
    dead_code,
    clippy::duplicate_mod,
    reason = "compiled again with shuttle's primitives"
)]
mod command_queue;

use std::sync::Arc;

use shuttle::sync::{self, Mutex, mpsc};
use shuttle::thread;

use super::command::CoreCommand;
use command_queue::{CommandQueue, InlineExecutor};

/// Stands for the state machines. Senders drive it whenever it is free.
#[derive(Default)]
struct Core(Mutex<()>);

impl InlineExecutor for Core {
    fn try_execute_inline(&self, command: CoreCommand) -> Option<CoreCommand> {
        let Ok(_guard) = self.0.try_lock() else {
            return Some(command);
        };
        execute(command);
        None
    }
}

fn execute(command: CoreCommand) {
    if let CoreCommand::Read(callback) = command {
        callback(Ok(()));
    }
}

fn send_from_two_threads() {
    let (queue, core) = (CommandQueue::default(), Arc::new(Core::default()));
    let (sender, commands) = mpsc::channel();
    queue.open(sender, Arc::<Core>::downgrade(&core));
    let queue = Arc::new(queue);
    let senders = [(); 2].map(|()| {
        let queue = Arc::clone(&queue);
        thread::spawn(move || {
            let executed = Arc::new(Mutex::new(Vec::new()));
            for number in 0..3 {
                let executed = Arc::clone(&executed);
                let record = move |_| executed.lock().unwrap().push(number);
                queue.execute_or_send(CoreCommand::Read(Box::new(record)));
            }
            queue.send(CoreCommand::Stop);
            executed
        })
    });
    let mut running = senders.len();
    while running > 0 {
        let command = commands.recv().unwrap();
        let _guard = core.0.lock().unwrap();
        running -= usize::from(matches!(command, CoreCommand::Stop));
        execute(command);
        queue.mark_finished(1);
    }
    assert!(queue.is_idle());
    for sender in senders {
        assert_eq!(*sender.join().unwrap().lock().unwrap(), [0, 1, 2]);
    }
}

#[test]
fn commands_of_one_sender_run_once_and_in_order() {
    let schedules = shuttle::scheduler::RandomScheduler::new_from_seed(1, 5_000);
    shuttle::Runner::new(schedules, shuttle::Config::new()).run(send_from_two_threads);
}
